"""The peers that can exist: today's pods, any pod that could be created, nodes, and every other address."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from ipaddress import IPv4Address

from analysis.core.plan import Plan
from analysis.policy.identity import SPECIAL_ENTITIES, Identities
from analysis.policy.model import Endpoint, EndpointKind, Engine, World
from analysis.policy.remainder import flows
from analysis.policy.remainder.flows import ADDRESS, KIND, all_of, among, any_of, within
from analysis.policy.selectors.terms import Equal, Has, In, Not, NotIn, Selector
from analysis.policy.sets.cidrs import ALL_ADDRESSES, ALL_IPV6, dual_stack

_KINDS = {EndpointKind.POD: flows.POD, EndpointKind.EXTERNAL: flows.WORLD}
_ANY_POD = all_of(Equal(KIND, flows.POD), Has(flows.HYPOTHETICAL), Has(flows.NAMESPACE), Has(flows.ACCOUNT))


class Peers:
    """Classes of peers, each a condition. Methods take the attributes (`keys`) that the question at hand tests.

    An address belongs to the pod that has it today. Any pod can get a free address of its cluster's pod CIDR.

    Args:
        plan: for the pod and node CIDRs.
        world: for today's pods and namespaces.
        transient: addresses that are not free, although no pod of `world` has them.
    """

    def __init__(self, plan: Plan, world: World, transient: Iterable[IPv4Address] = ()) -> None:
        self._plan, self._world, self._cluster_name = plan, world, Identities(world).cluster_name
        self.pods = [each for each in world.endpoints if each.kind is EndpointKind.POD]
        self._nodes = dual_stack({each.address for each in world.endpoints if each.kind not in _KINDS})
        self._taken = dual_stack({*transient, *(each.address for each in self.pods)})

    def classes(self, keys: Collection[str], home: str) -> Iterator[Selector]:
        """All peers. Those that exist, and those in the cluster `home`, come first: they are the better witnesses."""
        yield from self.existing(sorted(self.pods, key=lambda pod: pod.cluster != home), keys)
        regions = sorted(self._plan.regions, key=lambda region: region.name != home)
        yield from (all_of(self.hypothetical(region.name, keys), flows.IPV4) for region in regions)
        no_pod = pinned({}, _of_pods(keys))
        outside = (ALL_ADDRESSES | ALL_IPV6) - dual_stack(each.pod_cidr for each in regions) - self._taken - self._nodes
        yield all_of(Equal(KIND, flows.WORLD), within(ADDRESS, outside), no_pod)
        for nodes in (self._nodes, (dual_stack(each.node_cidr for each in regions) | ALL_IPV6) - self._taken):
            yield from (all_of(Equal(KIND, kind), within(ADDRESS, nodes), no_pod) for kind in (flows.NODE, flows.HOST))
        yield from (all_of(self.hypothetical(region.name, keys), flows.IPV6) for region in regions)
        if self._world.engine is Engine.CILIUM:
            yield all_of(In(KIND, frozenset(SPECIAL_ENTITIES)), no_pod)
            planned = frozenset(self._cluster_name(each.name) for each in regions)
            yield all_of(_ANY_POD, Has(flows.CLUSTER), NotIn(flows.CLUSTER, planned))

    def existing(self, endpoints: Iterable[Endpoint], keys: Collection[str]) -> Iterator[Selector]:
        """These endpoints, one class for all that agree in `keys`."""
        tested = sorted({KIND, flows.CLUSTER, flows.NAME, flows.API_SERVER, *_of_pods(keys)})
        alike: defaultdict[tuple[str | None, ...], list[IPv4Address]] = defaultdict(list)
        for each in endpoints:
            alike[tuple(map(self._attributes(each).get, tested))].append(each.address)
        for values, addresses in alike.items():
            yield all_of(pinned(dict(zip(tested, values, strict=True)), tested), among(ADDRESS, addresses))

    def hypothetical(self, region: str, keys: Collection[str]) -> Selector:
        """Any pod that could be created in a region. Existing namespaces keep their labels; new ones have any."""
        tested = [key for key in keys if key.startswith(flows.NAMESPACE_LABEL)]
        alike: defaultdict[Selector, set[str]] = defaultdict(set)
        for cluster, name in self._world.namespaces:
            if cluster == region:
                alike[pinned(self._of_namespace(cluster, name), tested)].add(name)
        return all_of(
            _ANY_POD,
            Equal(flows.CLUSTER, self._cluster_name(region)),
            within(ADDRESS, (dual_stack([self._plan.region(region).pod_cidr]) - self._taken - self._nodes) | ALL_IPV6),
            *(any_of(NotIn(flows.NAMESPACE, frozenset(names)), labels) for labels, names in alike.items()),
        )

    def _attributes(self, endpoint: Endpoint) -> dict[str, str]:
        kind = {KIND: _KINDS.get(endpoint.kind, flows.NODE)}
        if endpoint.kind is not EndpointKind.POD:
            return kind
        account = self._world.service_accounts.get((endpoint.cluster, endpoint.namespace, endpoint.service_account), {})
        return {
            **kind,
            **self._of_namespace(endpoint.cluster, endpoint.namespace),
            **{flows.LABEL + key: value for key, value in endpoint.labels.items()},
            **{flows.ACCOUNT_LABEL + key: value for key, value in account.items()},
            flows.CLUSTER: self._cluster_name(endpoint.cluster),
            flows.NAMESPACE: endpoint.namespace,
            flows.ACCOUNT: endpoint.service_account or "default",
        }

    def _of_namespace(self, cluster: str, name: str) -> dict[str, str]:
        labels = self._world.namespaces.get((cluster, name), {})
        return {flows.namespace_label(key): value for key, value in labels.items()}


def pinned(values: Mapping[str, str | None], keys: Iterable[str]) -> Selector:
    """Each of the attributes `keys` has the given value, or is absent if none is given."""
    return all_of(*(Not(Has(key)) if (value := values.get(key)) is None else Equal(key, value) for key in sorted(keys)))


def _of_pods(keys: Iterable[str]) -> list[str]:
    return [key for key in keys if key.startswith("pod.")]
