"""A node's nftables policy table in the kernel, with two local pods and one routed remote pod."""

from ipaddress import IPv4Address, IPv4Network

import pytest

from meshproof.lab.policy.table import FilterAction, FilterChain, FilterRule, PacketMatch, PodRules, policy_table

SETUP = """
from contextlib import closing
PODS = {"target": "10.0.1.1", "local": "10.0.1.2", "remote": "10.0.2.1"}
netns.create("node")
for number, (pod, address) in enumerate(PODS.items()):
    netns.create(pod)
    ip("node", *[f"link add to-{pod} type veth peer name eth0 netns {pod}", f"link set to-{pod} up",
                       f"address add 10.0.{9 + number}.1/24 dev to-{pod}", f"route add {address}/32 dev to-{pod}"])
    ip(pod, *[f"address add {address}/32 dev eth0", "link set eth0 up",
                    f"route add 10.0.{9 + number}.1 dev eth0", f"route add default via 10.0.{9 + number}.1"])
with netns.inside("node"):
    open("/proc/sys/net/ipv4/ip_forward", "w").write("1")

def listen(namespace, port):
    with netns.inside(namespace):
        return socket.create_server(("0.0.0.0", port))

def connect(source, address, port):
    client = netns.open_socket(source, socket.AF_INET, socket.SOCK_STREAM)
    client.settimeout(0.3)
    client.connect((address, port))
    return client

def tcp_connects(source, address, port):
    try:
        connect(source, address, port).close()
    except TimeoutError:
        return False
    return True

def udp_arrives(source, address, port):
    with netns.inside(namespace := next(pod for pod, pod_ip in PODS.items() if pod_ip == address)):
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    client = netns.open_socket(source, socket.AF_INET, socket.SOCK_DGRAM)
    with server, client:
        server.settimeout(0.3)
        server.bind((address, port))
        client.sendto(b"?", (address, port))
        try:
            server.recv(10)
        except TimeoutError:
            return False
        return True

def packet_count(comment):
    text = subprocess.check_output(netns.command("node", ["nft", "list", "table", "ip", "calico-policy"]), text=True)
    line = next(line for line in text.splitlines() if comment in line)
    return int(line.split("packets ")[1].split()[0])
"""

DENY_ALL = FilterChain(())
REMOTE = frozenset({IPv4Network("10.0.2.0/24")})
LOCAL = frozenset({IPv4Network("10.0.1.2/32")})


def _pod(name="target", *, ingress=None, egress=None):
    addresses = {"target": "10.0.1.1", "local": "10.0.1.2"}
    return PodRules(f"to-{name}", IPv4Address(addresses[name]), ingress, egress)


def _allowing(**match):
    return FilterChain((FilterRule(FilterAction.ACCEPT, PacketMatch(**match), "gnp/some-policy"),))


@pytest.fixture
def run_on_node(contained):
    """Load the table of these pods into the node, and run a script there."""

    def run(script, *pods, **options):
        load = f'kernel.load_rules("node", "ip calico-policy", {policy_table("ip calico-policy", pods, **options)!r})\n'
        return contained(SETUP + load + script)

    return run


def test_default_deny_in_both_directions(run_on_node):
    run_on_node(
        """
with listen("target", 80), listen("remote", 80):
    assert not tcp_connects("remote", PODS["target"], 80)
    assert not tcp_connects("target", PODS["remote"], 80)
    assert packet_count("no rule allows it") == 1
""",
        _pod(ingress=DENY_ALL, egress=DENY_ALL),
    )


def test_rule_matches_peer_port_and_protocol(run_on_node):
    run_on_node(
        """
with listen("target", 80), listen("target", 81):
    assert tcp_connects("remote", PODS["target"], 80)
    assert not tcp_connects("remote", PODS["target"], 81)
    assert not tcp_connects("local", PODS["target"], 80)
    assert not udp_arrives("remote", PODS["target"], 80)
    assert packet_count("gnp/some-policy") == 1
""",
        _pod(ingress=_allowing(peers=REMOTE, protocol="tcp", ports=((80, 80),))),
    )


def test_same_node_traffic_needs_egress_and_ingress(run_on_node):
    run_on_node(
        """
with listen("target", 80), listen("local", 80):
    assert not tcp_connects("target", PODS["local"], 80)
    assert tcp_connects("local", PODS["target"], 80)
""",
        _pod(egress=_allowing(peers=LOCAL), ingress=_allowing(peers=LOCAL)),
        _pod("local", egress=_allowing(), ingress=DENY_ALL),
    )


def test_node_always_reaches_local_pods(run_on_node):
    run_on_node(
        'with listen("target", 80): assert tcp_connects("node", PODS["target"], 80)',
        _pod(ingress=DENY_ALL, egress=DENY_ALL),
    )


def test_egress_rules_apply_to_own_node(run_on_node):
    run_on_node('with listen("node", 80): assert not tcp_connects("target", "10.0.9.1", 80)', _pod(egress=DENY_ALL))


def test_pod_to_host_drop(run_on_node):
    run_on_node(
        """
with listen("node", 80):
    assert not tcp_connects("target", "10.0.9.1", 80)
    assert tcp_connects("local", "10.0.10.1", 80)
""",
        _pod(),
        to_host=FilterAction.DROP,
    )


def test_established_connection_survives_reload(run_on_node):
    run_on_node(
        """
kernel.load_rules("node", "ip calico-policy", "table ip calico-policy { chain forward { "
                  "type filter hook forward priority 0; ct state established accept; }; }")
with listen("target", 80) as server, closing(connect("remote", PODS["target"], 80)) as client:
    accepted, _ = server.accept()
    kernel.load_rules("node", "ip calico-policy", TABLE)
    client.send(b"still there")
    accepted.settimeout(1)
    assert accepted.recv(20) == b"still there"
    assert not tcp_connects("remote", PODS["target"], 80)
""".replace("TABLE", repr(policy_table("ip calico-policy", [_pod(ingress=DENY_ALL)]))),
    )


def test_pass_continues_in_next_chain(run_on_node):
    last = FilterChain((FilterRule(FilterAction.ACCEPT, PacketMatch(peers=LOCAL)),))
    middle = FilterChain((FilterRule(FilterAction.DROP, PacketMatch(ports=((81, 81),))),), FilterAction.PASS, last)
    first = FilterChain((FilterRule(FilterAction.PASS, PacketMatch(ports=((80, 81),))),), next_chain=middle)
    run_on_node(
        """
with listen("target", 80), listen("target", 81), listen("target", 82):
    assert tcp_connects("local", PODS["target"], 80)
    assert not tcp_connects("local", PODS["target"], 81)
    assert not tcp_connects("local", PODS["target"], 82)
    assert not tcp_connects("remote", PODS["target"], 80)
""",
        _pod(ingress=first),
    )


def test_nft_accepts_all_match_fields(run_on_node):
    match = PacketMatch(
        peers=frozenset({IPv4Network("10.0.0.0/8"), IPv4Network("10.1.0.0/16"), IPv4Network("10.0.1.2/32")}),
        not_peers=REMOTE,
        not_protocol="udp",
        ports=((80, 90), (85, 100), (443, 443)),
        not_ports=((81, 81),),
        source_ports=((1024, 65535),),
    )
    ping = PacketMatch(protocol="icmp", icmp_type=8, icmp_code=0)
    by_number = PacketMatch(protocol="132", ports=((80, 80),))
    no_peers = PacketMatch(peers=frozenset())
    rules = tuple(
        FilterRule(FilterAction.ACCEPT, selector, 'a "quoted" name ' * 20)
        for selector in (match, ping, by_number, no_peers)
    )
    run_on_node(
        """
with listen("target", 80), listen("target", 81), listen("target", 100):
    assert tcp_connects("local", PODS["target"], 80) and tcp_connects("local", PODS["target"], 100)
    assert not tcp_connects("local", PODS["target"], 81)
    assert not tcp_connects("remote", PODS["target"], 80)
    assert not udp_arrives("local", PODS["target"], 80)
""",
        _pod(ingress=FilterChain(rules)),
    )


def test_no_hooks_without_policies():
    assert policy_table("ip calico-policy", [_pod()]) == "table ip calico-policy {\n}\n"


def test_replacement_hooks_in_after_the_previous_table(contained):
    priorities = contained("""
        import json
        subprocess.run("ip netns add node", shell=True, check=True)
        table = "table ip t {\\nchain c {\\ntype filter hook forward priority filter\\n}\\n}"
        for _ in range(2):
            kernel.load_rules("node", "ip t", table)
            listing = subprocess.check_output("ip netns exec node nft -j list chain ip t c", shell=True)
            print(json.loads(listing)["nftables"][1]["chain"]["prio"])
    """)
    first, second = map(int, priorities.split())
    assert first < second
