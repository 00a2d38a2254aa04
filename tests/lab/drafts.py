"""Run `meshproof init` on a lab, and compare the draft with the lab's design."""

from dataclasses import replace

from meshproof.cli.main import main
from meshproof.provision.environment.file import load_environment


def init(lab, path, *options):
    contexts = [f"--context={region}" for region in lab.state.api]
    return main(["init", f"--kubeconfig={lab.folder.verifier_kubeconfig}", *contexts, f"--output={path}", *options])


def assert_recovers_design(lab, path, *unknown):
    assert init(lab, path) == 0
    drafted, design = (load_environment(file).plan() for file in (path, lab.folder.environment))
    for key in ("cni", "encapsulation", "bgp", "services_routed", "has_typha", "has_embedded_etcd"):
        assert getattr(drafted, key) == getattr(design, key), key
    assert bool(drafted.cni_settings.federation) == bool(design.cni_settings.federation)
    assert drafted.dns == replace(design.dns, external_name=None)
    for region in drafted.regions:
        planned = replace(design.region(region.name), max_node_count=None)  # `init` sets no limits
        assert planned.node_cidr.subnet_of(region.node_cidr)
        assert replace(region, **{key: getattr(planned, key) for key in unknown}) == planned
    assert drafted.waivers == ()
    return drafted
