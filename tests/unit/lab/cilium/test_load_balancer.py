"""The translation of Services into nftables rules."""

from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.cilium.load_balancer import RemoteEndpoint, proxy_table, service_ports

PODS = IPv4Network("192.168.0.0/18")


def service(name="dns", address="172.20.0.10", **port):
    ports = [{"name": "dns", "port": 53, "protocol": "UDP"} | port]
    return {"metadata": {"name": name, "namespace": "ns"}, "spec": {"clusterIP": address, "ports": ports}}


def endpoint_slice(*endpoints, name="dns", port=5353, protocol="UDP"):
    return {
        "metadata": {"name": f"{name}-1", "namespace": "ns", "labels": {"kubernetes.io/service-name": name}},
        "ports": [{"name": "dns", "port": port, "protocol": protocol}],
        "endpoints": [{"addresses": [address], "conditions": {"ready": ready}} for address, ready in endpoints],
    }


def test_uses_only_ready_endpoints():
    (port,) = service_ports([service()], [endpoint_slice(("192.168.0.70", True), ("192.168.0.71", False))])
    assert port.endpoints == ((IPv4Address("192.168.0.70"), 5353),)


def test_headless_services_are_not_proxied():
    assert list(service_ports([service(address="None")], [endpoint_slice(("192.168.0.70", True))])) == []


def test_ignores_other_protocols_and_services():
    slices = [
        endpoint_slice(("192.168.0.70", True), protocol="TCP"),
        endpoint_slice(("192.168.0.71", True), name="other"),
    ]
    (port,) = service_ports([service()], slices)
    assert port.endpoints == ()


def test_global_service_includes_remote_endpoints():
    remote = [
        RemoteEndpoint("ns", name, port, "UDP", IPv4Address("192.168.64.7"), number)
        for name, port, number in (("dns", "dns", 5353), ("dns", "metrics", 9153), ("other", "dns", 5354))
    ]
    (port,) = service_ports([service()], [endpoint_slice(("192.168.0.70", True))], remote)
    assert port.endpoints == ((IPv4Address("192.168.0.70"), 5353), (IPv4Address("192.168.64.7"), 5353))


def test_masquerades_non_pod_sources():
    ports = service_ports([service()], [endpoint_slice(("192.168.0.70", True))])
    table = proxy_table(ports, PODS)
    assert "172.20.0.10 . udp . 53 : goto service-172.20.0.10-udp-53" in table
    assert "ip saddr != 192.168.0.0/18 meta mark set meta mark or 0x4000" in table
    assert "dnat to 192.168.0.70:5353" in table


def test_service_without_endpoints_is_rejected():
    table = proxy_table(service_ports([service()], []), PODS)
    assert "elements = { 172.20.0.10 . udp . 53 }" in table
    assert "dnat" not in table
