"""`meshproof init` does not write the missing steps of a Calico mesh down as its design."""

import pytest

from tests.unit.cli.test_init import calico, clusters, init  # noqa: F401 - a fixture

pytestmark = pytest.mark.usefixtures("clusters")


@pytest.fixture
def mesh(clusters):  # noqa: F811
    """Two fresh installations of Calico with distinct Service CIDRs."""
    for cluster in clusters:
        calico(cluster)
        cluster.add("servicecidrs", "kubernetes", spec={"cidrs": [f"172.2{cluster.number}.0.0/16"]})
        for service in cluster.objects["services"]:
            service["spec"]["clusterIP"] = service["spec"]["clusterIP"].replace(".20.", f".2{cluster.number}.")
    return clusters


def configure(cluster, **spec):
    cluster.add("bgpconfigurations", "default", spec=spec)


def peer(cluster, as_number):
    spec = {"peerIP": f"10.{3 - cluster.number}.0.5", "asNumber": as_number, "keepOriginalNextHop": True}
    cluster.add("bgppeers", "remote", spec=spec)


def as_numbers():
    return [region["as_number"] for region in init()["regions"]]


def test_clusters_without_an_asn_get_distinct_ones(mesh, capsys):
    assert as_numbers() == [64512, 64513]
    assert "west: it has AS 64512; the file assumes AS 64513, from a free private ASN" in capsys.readouterr().err


def test_a_missing_asn_is_taken_from_the_peers(mesh):
    peer(mesh[0], 65002)
    assert as_numbers() == [64512, 65002]


def test_one_mistyped_peer_does_not_outvote_a_configured_asn(mesh):
    configure(mesh[1], asNumber=65002)
    peer(mesh[0], 65020)
    assert as_numbers() == [64512, 65002]


def test_peered_clusters_may_share_the_default_asn(mesh, capsys):
    for cluster in mesh:
        peer(cluster, 64512)
    assert as_numbers() == [64512, 64512]
    assert "the file assumes" not in capsys.readouterr().err


@pytest.mark.parametrize("finished", [0, 1])
def test_one_route_reflector_makes_them_the_design(mesh, finished, capsys):
    metadata = mesh[finished].objects["nodes"][0]["metadata"]
    metadata["annotations"] = {"projectcalico.org/RouteReflectorClusterID": "1.0.0.1"}
    assert init()["cni"]["bgp"] == "route-reflectors"
    assert "it has no route reflector yet" in capsys.readouterr().err


def test_a_reflector_that_lacks_its_label_is_not_planned_by_name(mesh):
    mesh[0].objects["nodes"][0]["metadata"]["annotations"] = {"projectcalico.org/RouteReflectorClusterID": "1.0.0.1"}
    mesh[0].add("bgppeers", "local", spec={"peerSelector": "route-reflector == 'true'"})
    assert init()["regions"][0]["route_reflectors"] == {"label": "route-reflector=true"}


@pytest.mark.parametrize(
    ("prepare", "is_routed"),
    [
        (lambda cluster: None, False),
        (lambda cluster: configure(cluster, serviceClusterIPs=[{"cidr": "172.22.0.0/16"}]), True),
        (lambda cluster: cluster.add("ippools", "services", spec={"cidr": "172.21.0.0/16", "disabled": True}), True),
        (lambda cluster: cluster.dns.update(Corefile="db.svc.cluster.local {\n forward . 172.21.0.10\n}\n"), True),
    ],
)
def test_services_are_routed_once_any_cluster_prepares_for_it(mesh, prepare, is_routed):
    prepare(mesh[1])
    assert init()["cni"]["services_routed"] is is_routed
