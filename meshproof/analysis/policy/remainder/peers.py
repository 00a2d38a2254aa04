"""Enumerate the possible peers of a pod: existing pods, pods that could be created, nodes and external addresses."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping

from meshproof.analysis.policy.identity import SPECIAL_ENTITIES, Identities
from meshproof.analysis.policy.model import Endpoint, EndpointKind, Engine, World
from meshproof.analysis.policy.remainder import flows
from meshproof.analysis.policy.remainder.flows import ADDRESS, KIND, all_of, among, any_of, within
from meshproof.analysis.policy.selectors.terms import Equal, Has, In, Not, NotIn, Selector
from meshproof.analysis.policy.sets.cidrs import ALL_IPV4, ALL_IPV6, dual_stack_set
from meshproof.model.cidr import IpAddress
from meshproof.model.plan import Plan

_KINDS = {EndpointKind.POD: flows.POD, EndpointKind.EXTERNAL: flows.WORLD}
_ANY_POD = all_of(Equal(KIND, flows.POD), Has(flows.HYPOTHETICAL), Has(flows.NAMESPACE), Has(flows.ACCOUNT))


class PeerClasses:
    """Equivalence classes of peers, as conditions. In each method, `keys` are the attributes that the query tests.

    An address in use belongs to its current pod. A new pod can get any free address of its cluster's pod CIDR.

    Args:
        plan: provides the pod and node CIDRs.
        world: provides the existing pods and namespaces.
        transient: addresses in use by pods that are not in `world`.
    """

    def __init__(self, plan: Plan, world: World, transient: Iterable[IpAddress] = ()) -> None:
        self._plan, self._world, self._cluster_name = plan, world, Identities(world).cluster_name
        self.pods = [each for each in world.endpoints if each.kind is EndpointKind.POD]
        self._nodes = dual_stack_set(
            {ip for each in world.endpoints if each.kind not in _KINDS for ip in each.addresses}
        )
        self._taken = dual_stack_set({*transient, *(ip for each in self.pods for ip in each.addresses)})
        self._ipv6_pods = dual_stack_set(each.ipv6_pod_cidr for each in plan.regions if each.ipv6_pod_cidr)

    def classes(self, keys: Collection[str], local_region: str) -> Iterator[Selector]:
        """Yield all classes. Existing and local peers come first, since they make better witnesses."""
        yield from self.existing(sorted(self.pods, key=lambda pod: pod.cluster != local_region), keys)
        regions = sorted(self._plan.regions, key=lambda region: region.name != local_region)
        yield from (all_of(self.hypothetical(region.name, keys), flows.IPV4) for region in regions)
        no_pod = with_attributes({}, _pod_keys(keys))
        outside = (ALL_IPV4 | ALL_IPV6) - dual_stack_set(self._plan.pod_cidrs) - self._taken - self._nodes
        yield all_of(Equal(KIND, flows.WORLD), within(ADDRESS, outside - self._ipv6_pods), no_pod)
        for nodes in (
            self._nodes,
            (dual_stack_set(self._plan.node_cidrs) | (ALL_IPV6 - self._ipv6_pods)) - self._taken,
        ):
            yield from (all_of(Equal(KIND, kind), within(ADDRESS, nodes), no_pod) for kind in (flows.NODE, flows.HOST))
        yield from (all_of(self.hypothetical(region.name, keys), flows.IPV6) for region in regions)
        if self._world.engine is Engine.CILIUM:
            yield all_of(In(KIND, frozenset(SPECIAL_ENTITIES)), no_pod)
            planned = frozenset(self._cluster_name(each.name) for each in regions)
            yield all_of(_ANY_POD, Has(flows.CLUSTER), NotIn(flows.CLUSTER, planned))

    def existing(self, endpoints: Iterable[Endpoint], keys: Collection[str]) -> Iterator[Selector]:
        """Yield a class for each group of endpoints that agree in `keys`."""
        tested = sorted({KIND, flows.CLUSTER, flows.NAME, flows.API_SERVER, *_pod_keys(keys)})
        groups: defaultdict[tuple[str | None, ...], list[IpAddress]] = defaultdict(list)
        for each in endpoints:
            groups[tuple(map(self._attributes(each).get, tested))].extend(each.addresses)
        for values, addresses in groups.items():
            yield all_of(with_attributes(dict(zip(tested, values, strict=True)), tested), among(ADDRESS, addresses))

    def hypothetical(self, region: str, keys: Collection[str]) -> Selector:
        """Match any pod that could be created in a region. Existing namespaces keep their labels."""
        tested = [key for key in keys if key.startswith(flows.NAMESPACE_LABEL)]
        groups: defaultdict[Selector, set[str]] = defaultdict(set)
        for cluster, name in self._world.namespaces:
            if cluster == region:
                groups[with_attributes(self._namespace_attributes(cluster, name), tested)].add(name)
        ipv6 = dual_stack_set([self._plan.region(region).ipv6_pod_cidr or "::/0"]) - self._taken - self._nodes
        return all_of(
            _ANY_POD,
            Equal(flows.CLUSTER, self._cluster_name(region)),
            within(ADDRESS, (dual_stack_set(self._plan.region(region).pod_cidrs) - self._taken - self._nodes) | ipv6),
            *(any_of(NotIn(flows.NAMESPACE, frozenset(names)), labels) for labels, names in groups.items()),
        )

    def _attributes(self, endpoint: Endpoint) -> dict[str, str]:
        kind = {KIND: _KINDS.get(endpoint.kind, flows.NODE)}
        if endpoint.kind is not EndpointKind.POD:
            return kind
        account = self._world.service_accounts.get((endpoint.cluster, endpoint.namespace, endpoint.service_account), {})
        return {
            **kind,
            **self._namespace_attributes(endpoint.cluster, endpoint.namespace),
            **{flows.LABEL + key: value for key, value in endpoint.labels.items()},
            **{flows.ACCOUNT_LABEL + key: value for key, value in account.items()},
            flows.CLUSTER: self._cluster_name(endpoint.cluster),
            flows.NAMESPACE: endpoint.namespace,
            flows.ACCOUNT: endpoint.service_account or "default",
        }

    def _namespace_attributes(self, cluster: str, name: str) -> dict[str, str]:
        labels = self._world.namespaces.get((cluster, name), {})
        return {flows.namespace_label(key): value for key, value in labels.items()}


def with_attributes(values: Mapping[str, str | None], keys: Iterable[str]) -> Selector:
    """Require each attribute in `keys` to have the given value, or to be absent if none is given."""
    return all_of(*(Not(Has(key)) if (value := values.get(key)) is None else Equal(key, value) for key in sorted(keys)))


def _pod_keys(keys: Iterable[str]) -> list[str]:
    return [key for key in keys if key.startswith("pod.")]
