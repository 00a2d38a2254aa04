"""Validate the environment file's `cni` and `database` across fields, and `scope` and `waivers` by the catalogue."""

from collections.abc import Iterator

from meshproof.model.catalogue import ALL, EXPECTED_KEYS, load_catalogue
from meshproof.model.cni import Cni, Encapsulation, Encryption
from meshproof.model.plan import AccessSettings, BgpTopology
from meshproof.model.suggestions import did_you_mean
from meshproof.provision.environment.errors import Location, Problem
from meshproof.provision.environment.model import Environment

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
    if environment.encapsulation not in kind.traits.encapsulations:
        yield Problem(
            ("cni", "encapsulation"),
            f"is not supported by {kind.value}",
            f"one of {', '.join(known.value for known in kind.traits.encapsulations)}",
            environment.encapsulation.value,
        )
    if environment.cni_settings.cross_subnet and (
        kind is not Cni.CALICO_BGP or environment.encapsulation is Encapsulation.NONE
    ):
        yield Problem(("cni", "cross_subnet"), "needs calico-bgp with an encapsulation", "false", "true")


def _check_encryption(environment: Environment) -> Iterator[Problem]:
    cni = environment.cni_settings
    if cni.encryption not in cni.kind.traits.encryptions:
        supported = " or ".join(known.value for known in cni.kind.traits.encryptions)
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


def check_database(environment: Environment) -> Iterator[Problem]:
    """Yield the errors in the environment file's `database` section: its ports, Secrets and credentials."""
    database, at = environment.database, ("database",)
    if database is None:
        return
    if len(set(database.ports)) != len(database.ports) or len(database.ports) not in (2, 3):
        yield Problem(
            (*at, "ports"),
            "does not list two or three distinct ports",
            "the SQL port, then the HTTP port, then any separate RPC port; or {sql: 26257, rpc: 26258, http: 8080}",
            ", ".join(map(str, database.ports)),
        )
    if database.node_secret == database.client_secret:
        yield Problem(
            (*at, "client_secret"),
            "is the same as node_secret",
            "a separate Secret: database nodes must not hold root's client key",
            database.client_secret,
        )
    if database.access:
        yield from _check_access(database.access, (*at, "access"))


def _check_access(access: AccessSettings, at: Location) -> Iterator[Problem]:
    either = "either certificate and key, or password_file"
    if access.password_file and (access.certificate or access.key):
        yield Problem((*at, "password_file"), "is set together with a certificate", either, str(access.password_file))
    elif not access.password_file and (access.certificate is None or access.key is None):
        missing = "key" if access.certificate else "certificate"
        yield Problem((*at, missing), "is missing", either)
    first: dict[tuple[str, int], str] = {}
    for region, address in access.addresses.items():
        if (other := first.setdefault(address, region)) != region:
            yield Problem(
                (*at, "addresses", region),
                f"is also the address of {other}",
                "an endpoint in this region, or no entry to connect from its probe pods",
                "{}:{}".format(*address),
            )


def check_gate(environment: Environment) -> Iterator[Problem]:
    """Yield an error for each unknown or contradictory entry in the environment file's `scope` and `waivers`.

    A misspelt entry would silently change what the gate requires.
    """
    scope = environment.scope
    if not (scope.include or scope.exclude or environment.waivers):
        return
    catalogue = load_catalogue()
    requirements = catalogue.requirements
    ids = {requirement.id for requirement in requirements}
    known = {ALL, *ids, *(requirement.area for requirement in requirements)}
    allowed = {"include": known | {question.name for question in catalogue.questions}, "exclude": known | EXPECTED_KEYS}
    for key, names in (("include", scope.include), ("exclude", scope.exclude)):
        for index, name in enumerate(names):
            if name not in allowed[key]:
                advice = f"a requirement id, an area or {ALL}{did_you_mean(name, allowed[key])}"
                yield Problem(("scope", key, index), "is not in the requirement catalogue", advice, name)
            elif key == "exclude" and name in scope.include:
                yield Problem(("scope", key, index), "is also in scope.include", "each entry in one list only", name)
    for index, waiver in enumerate(environment.waivers):
        location, name = ("waivers", index, "requirement"), waiver.requirement
        if name not in ids:
            yield Problem(location, "is not a requirement", f"the id of one requirement{did_you_mean(name, ids)}", name)
