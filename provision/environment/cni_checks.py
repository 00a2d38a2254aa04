"""Cross-field validation of the environment file's `cni` section."""

from collections.abc import Iterator

from meshproof.model.plan import BgpTopology, Cni, Encapsulation, Encryption
from meshproof.provision.environment.errors import Problem
from meshproof.provision.environment.model import Environment

ENCAPSULATIONS = {
    Cni.CALICO_BGP: (Encapsulation.IPIP, Encapsulation.VXLAN, Encapsulation.NONE),
    Cni.CILIUM_CLUSTERMESH: (Encapsulation.VXLAN, Encapsulation.GENEVE, Encapsulation.NONE),
    Cni.NATIVE: (Encapsulation.NONE,),
}
ENCRYPTIONS = {
    Cni.CALICO_BGP: (Encryption.NONE, Encryption.WIREGUARD),
    Cni.CILIUM_CLUSTERMESH: tuple(Encryption),
    Cni.NATIVE: (Encryption.NONE,),
}
UNUSED_REGION_KEYS = {
    BgpTopology.FULL_MESH: ("route_reflectors", "cluster_id"),
    BgpTopology.NONE: ("route_reflectors", "cluster_id", "as_number"),
}


def check_cni(environment: Environment) -> Iterator[Problem]:
    """Yield the settings that the CNI does not support or that contradict each other."""
    yield from _check_calico_options(environment)
    yield from _check_encapsulation(environment)
    yield from _check_encryption(environment)
    if environment.cni is Cni.CALICO_BGP:
        yield from _check_bgp(environment)


def _check_calico_options(environment: Environment) -> Iterator[Problem]:
    cni = environment.cni_settings
    for key, value in (("federation", cni.federation), ("typha", cni.typha), ("bgp", cni.bgp)):
        if value is not None and cni.kind is not Cni.CALICO_BGP:
            yield Problem(("cni", key), "applies to calico-bgp only", f"no such key with {cni.kind.value}")


def _check_encapsulation(environment: Environment) -> Iterator[Problem]:
    kind = environment.cni
    if environment.encapsulation not in ENCAPSULATIONS[kind]:
        yield Problem(
            ("cni", "encapsulation"),
            f"is not supported by {kind.value}",
            f"one of {', '.join(known.value for known in ENCAPSULATIONS[kind])}",
            environment.encapsulation.value,
        )
    if environment.cni_settings.cross_subnet and (
        kind is not Cni.CALICO_BGP or environment.encapsulation is Encapsulation.NONE
    ):
        yield Problem(("cni", "cross_subnet"), "needs calico-bgp with an encapsulation", "false", "true")


def _check_encryption(environment: Environment) -> Iterator[Problem]:
    cni = environment.cni_settings
    if cni.encryption not in ENCRYPTIONS[cni.kind]:
        supported = " or ".join(known.value for known in ENCRYPTIONS[cni.kind])
        yield Problem(("cni", "encryption"), f"is not supported by {cni.kind.value}", supported, cni.encryption.value)
    if cni.tunnel_port and environment.encapsulation not in (Encapsulation.VXLAN, Encapsulation.GENEVE):
        yield Problem(("cni", "tunnel_port"), "has no effect", "encapsulation: vxlan or geneve, or no tunnel_port")
    if cni.wireguard_port and cni.encryption is not Encryption.WIREGUARD:
        yield Problem(("cni", "wireguard_port"), "has no effect", "encryption: wireguard, or no wireguard_port")


def _check_bgp(environment: Environment) -> Iterator[Problem]:
    bgp, encapsulation = environment.bgp, environment.encapsulation
    if bgp is BgpTopology.NONE and encapsulation is not Encapsulation.VXLAN:
        yield Problem(("cni", "encapsulation"), "needs BGP, but cni.bgp is none", "vxlan", encapsulation.value)
    if bgp is BgpTopology.NONE and environment.services_routed:
        yield Problem(("cni", "services_routed"), "needs BGP", "false, or an as_number in every region", "true")
    for index, region in enumerate(environment.regions):
        for key in UNUSED_REGION_KEYS.get(bgp, ()):
            if getattr(region, key) is not None:
                advice = f"no {key}, or cni.bgp: route-reflectors"
                yield Problem(("regions", index, key), f"has no effect when cni.bgp is {bgp.value}", advice)
