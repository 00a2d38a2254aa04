"""PMTU search and transfer stalls, on a path of three network namespaces: near, router and far."""

import subprocess

import pytest

pytestmark = pytest.mark.slow

PREFIX = ["unshare", "-Urnmpf", "--kill-child", "--mount-proc"]
FAR = "10.9.2.2"
IDENTITY = "west/far"
PORT = 20257

LISTENERS = f"""
import socket, threading
tcp = socket.create_server(("0.0.0.0", {PORT}))
udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
udp.bind(("0.0.0.0", {PORT}))  # bound last: the setup script waits for it
def greet(peer):
    return b"{IDENTITY} %s %d\\n" % (peer[0].encode(), peer[1])
def serve():
    while True:
        connection, peer = tcp.accept()
        connection.send(greet(peer))
        connection.close()
threading.Thread(target=serve, daemon=True).start()
while True:
    data, peer = udp.recvfrom(65536)
    udp.sendto(greet(peer) + data[:512], peer)
"""

PATH = f"""
set -e
mount -t tmpfs tmpfs /run
for name in router far; do ip netns add $name; done
ip link set lo up
ip link add near type veth peer name near netns router
ip -n router link add far type veth peer name far netns far
ip address add 10.9.1.2/24 dev near; ip link set near up; ip route add default via 10.9.1.1
ip -n router address add 10.9.1.1/24 dev near; ip -n router link set near up
ip -n router address add 10.9.2.1/24 dev far; ip -n router link set far up
ip -n far address add {FAR}/24 dev far; ip -n far link set far up; ip -n far route add default via 10.9.2.1
ip netns exec router sh -c 'echo 1 > /proc/sys/net/ipv4/ip_forward'
"""
LISTEN = f"""
ip netns exec far python3 -I -c '{LISTENERS}' > /dev/null 2>&1 &
until ip netns exec far grep -q :{PORT:04X} /proc/net/udp; do :; done
"""
LOWER_MTU = "ip -n router link set far mtu 1400; ip -n far link set far mtu 1400\n"
DROP_FRAG_NEEDED = (
    "echo 'table inet t { chain output { type filter hook output priority 0; "
    "icmp type destination-unreachable icmp code frag-needed drop; }; }' | ip netns exec router nft -f -\n"
)


@pytest.fixture
def find(make_pod):
    """Return a function that runs setup commands and measures the PMTU from near to far."""
    if subprocess.run([*PREFIX, "true"], capture_output=True).returncode:
        pytest.skip("unprivileged network namespaces are unavailable")

    def search(*changes, address=FAR, **options):
        script = "".join([PATH, *changes, 'exec "$@"'])
        pod = make_pod(*PREFIX, "sh", "-c", script, "sh")
        operation = {"targets": [[address, PORT, PORT, IDENTITY]], "floor": 512, "timeout": 0.4, "tries": 2}
        (result,) = pod.run({"op": "mtu", **operation, **options}).operations[0]["targets"]
        return result

    return search


def limit(result):
    return result["largest"], result["refused"], result["refusal"]


def test_device_mtu_limits_path(find):
    result = find()
    assert limit(result) == (1500, 1501, "local")
    assert (result["interface_mtu"], result["route_mtu"], result["reported"]) == (1500, None, 1500)


def test_route_mtu_limits_path(find):
    result = find("ip route replace default via 10.9.1.1 mtu 1450\n")
    assert limit(result) == (1450, 1451, "local")
    assert (result["interface_mtu"], result["route_mtu"], result["reported"]) == (1500, 1450, 1450)


def test_fragmentation_needed_names_router(find):
    result = find(LOWER_MTU)
    assert limit(result) == (1400, 1401, "fragmentation-needed")
    assert (result["refused_by"], result["reported"]) == ("10.9.1.1", 1400)


def test_detects_black_hole(find):
    result = find(LOWER_MTU, DROP_FRAG_NEEDED)
    assert limit(result) == (1400, 1401, "silence")
    assert result["refused_by"] is None


def test_jumbo_frames(find):
    jumbo = "".join(
        f"ip {netns} link set {device} mtu 9001\n"
        for netns, device in (("", "near"), ("-n router", "near"), ("-n router", "far"), ("-n far", "far"))
    )
    assert limit(find(jumbo)) == (9001, 9002, "local")
    assert limit(find(jumbo, "ip -n router link set far mtu 8500\n", DROP_FRAG_NEEDED)) == (8500, 8501, "silence")


def test_ignores_cached_pmtu(find):
    cache_pmtu = LOWER_MTU + f"ping -M do -s 1472 -c 1 -W 1 {FAR} > /dev/null 2>&1 || true\n"
    assert limit(find(cache_pmtu, DROP_FRAG_NEEDED)) == (1400, 1401, "silence")


def test_unreachable_target_has_no_pmtu(find):
    result = find("ip -n far link set far down\n")
    assert limit(result) == (None, None, None)
    assert result["detail"]


def test_reports_missing_route(find):
    result = find("ip route del default\n")
    assert result["largest"] is None
    assert "no route" in result["detail"]


def test_udp_measures_forward_path_only(find):
    limit_return_path = (
        "echo 'table inet t { chain forward { type filter hook forward priority 0; "
        "iifname far meta length > 1300 drop; }; }' | ip netns exec router nft -f -\n"
    )
    assert limit(find(limit_return_path)) == (1300, 1301, "silence")
    result = find(LISTEN, limit_return_path)
    assert limit(result) == (1500, 1501, "local")
    assert (result["by"], result["segment"]) == ("udp", 1448)


SINK = f"""
import socket
server = socket.create_server(("0.0.0.0", {PORT + 1}))
while True:
    connection, peer = server.accept()
    connection.send(b"{IDENTITY} %s %d\\n" % (peer[0].encode(), peer[1]))
    total = 0
    while data := connection.recv(1 << 18):
        total += len(data)
    connection.send(b"%d 0\\n" % total)
"""
DROP_AFTER_QUOTA = (
    "echo 'table inet t { chain forward { type filter hook forward priority 0; "
    "iifname near meta length > 1000 quota over 200 kbytes drop; }; }' | ip netns exec router nft -f -\n"
)


@pytest.fixture
def transfer(make_pod):
    """Return a function that runs setup commands and sends 1 MiB from near to far."""
    if subprocess.run([*PREFIX, "true"], capture_output=True).returncode:
        pytest.skip("unprivileged network namespaces are unavailable")

    def send(*changes, **options):
        listen = f"ip netns exec far python3 -I -c '{SINK}' > /dev/null 2>&1 &\n"
        wait = f"until ip netns exec far grep -q :{PORT + 1:04X} /proc/net/tcp; do :; done\n"
        pod = make_pod(*PREFIX, "sh", "-c", "".join([PATH, listen, wait, *changes, 'exec "$@"']), "sh")
        operation = {"target": [FAR, PORT + 1, IDENTITY], "bytes": 1 << 20, "seconds": 8, "rounds": 1, **options}
        return pod.run({"op": "transfer", **operation, "stall_timeout": 0.5}).operations[0]["rounds"][0]

    return send


def test_transfer_without_stall(transfer):
    result = transfer()
    assert result["bytes"] == 1 << 20
    assert result["stall"] < 0.5


def test_transfer_stays_below_its_maximum_rate(transfer):
    result = transfer(max_rate=1_250_000)
    assert result["bytes"] == 1 << 20
    assert result["rate"] < 1_400_000  # the first window is not paced; load can only lower the rate


def test_stalled_transfer_is_aborted(transfer):
    result = transfer(DROP_AFTER_QUOTA)
    assert 0 < result["bytes"] < 1 << 20
    assert result["stall"] > 0.5
    assert result["retransmits"] > 0
