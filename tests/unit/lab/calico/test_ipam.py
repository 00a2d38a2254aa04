"""Test IP allocation and release in the simulated Calico IPAM."""

import asyncio
from copy import deepcopy
from ipaddress import IPv4Address, IPv4Network

import pytest

from meshproof.lab.calico.ipam import AllocationOwner, Ipam, NoAddressError, allocate, ordinals, release
from meshproof.lab.calico.resources import block_affinity, empty_block
from meshproof.lab.kube.client import Change, ChangeKind, Conflict

A = AllocationOwner("handle-a", "default", "a", "node-1")
FIRST = IPv4Network("192.168.0.4/30")
B = AllocationOwner("handle-b", "default", "b", "node-1")


@pytest.fixture
def spec():
    return empty_block("node-1", IPv4Network("192.168.0.0/29"))["spec"]


def test_block_records_allocation_owner(spec):
    allocate(spec, 3, A)
    allocate(spec, 5, B)
    assert list(ordinals(spec, "handle-a")) == [3]
    assert spec["unallocated"] == [0, 1, 2, 4, 6, 7]
    assert spec["attributes"][spec["allocations"][5]]["secondary"] == {
        "namespace": "default",
        "node": "node-1",
        "pod": "b",
    }


def test_released_ip_is_reused_last(spec):
    allocate(spec, 0, A)
    release(spec, "handle-a")
    assert spec["unallocated"] == [1, 2, 3, 4, 5, 6, 7, 0]
    assert spec["attributes"] == []


def test_release_keeps_other_attributes(spec):
    allocate(spec, 0, A)
    allocate(spec, 1, B)
    release(spec, "handle-a")
    assert list(ordinals(spec, "handle-b")) == [1]
    assert [entry["handle_id"] for entry in spec["attributes"]] == ["handle-b"]


def test_edits_are_idempotent(spec):
    """After a conflict, edits are reapplied to a stored block that may already include them."""
    for _ in range(2):
        allocate(spec, 0, A)
    assert spec["allocations"].count(0) == 1
    for _ in range(2):
        release(spec, "handle-a")
    assert sorted(spec["unallocated"]) == list(range(8))


class FakeApi:
    """An in-memory API client whose next `conflicts` updates fail with 409."""

    def __init__(self):
        self.objects = {}
        self.handlers = []
        self.conflicts = 0
        self._version = 0

    def put(self, obj):
        self._version += 1
        stored = obj | {"metadata": obj["metadata"] | {"resourceVersion": str(self._version)}}
        self.objects[obj["kind"], obj["metadata"]["name"]] = stored
        for kind, handler in self.handlers:
            if kind == obj["kind"]:
                handler(Change(ChangeKind.ADDED, stored))
        return deepcopy(stored)

    async def create(self, resource, obj):
        return self.put(deepcopy(obj))

    async def replace(self, resource, obj):
        if self.conflicts:
            self.conflicts -= 1
            raise Conflict(409, "Conflict", "changed", "PUT")
        return self.put(deepcopy(obj))

    async def delete(self, resource, name):
        self._version += 1
        deleted = self.objects.pop((resource.kind, name))
        deleted = deleted | {"metadata": deleted["metadata"] | {"resourceVersion": str(self._version)}}
        for kind, handler in self.handlers:
            if kind == resource.kind:
                handler(Change(ChangeKind.DELETED, deleted))

    async def get(self, resource, name):
        return deepcopy(self.objects[resource.kind, name])

    def reflector(self, kind):
        return FakeReflector(self, kind)


class FakeReflector:
    """A reflector that is always up to date."""

    def __init__(self, api, kind):
        self.synced = asyncio.Event()
        self.synced.set()
        self._api, self._kind = api, kind

    def __iter__(self):
        return iter([obj for (kind, _), obj in self._api.objects.items() if kind == self._kind])

    def get(self, name, namespace=None):
        return self._api.objects.get((self._kind, name))

    def add_handler(self, handler):
        self._api.handlers.append((self._kind, handler))
        for obj in self:
            handler(Change(ChangeKind.ADDED, obj))


@pytest.fixture
def api():
    api = FakeApi()
    pool = {"kind": "IPPool", "metadata": {"name": "own"}, "spec": {"cidr": "192.168.0.0/28", "blockSize": 30}}
    api.put(pool)
    api.put({"kind": "Node", "metadata": {"name": "node-1", "labels": {"zone": "a"}}})
    api.put(block_affinity("node-1", FIRST))
    api.put(empty_block("node-1", FIRST))
    return api


def with_ipam(api, scenario):
    async def run():
        reflectors = {
            "nodes": api.reflector("Node"),
            "pools": api.reflector("IPPool"),
            "affinities": api.reflector("BlockAffinity"),
            "blocks": api.reflector("IPAMBlock"),
        }
        ipam = Ipam(api, **reflectors)
        writer, task = asyncio.create_task(ipam.run()), asyncio.create_task(scenario(ipam))
        await asyncio.wait({writer, task}, return_when=asyncio.FIRST_COMPLETED)
        writer.cancel()
        return await (task if task.done() else writer)

    return asyncio.run(run())


def owner(name):
    return AllocationOwner(f"handle-{name}", "default", name, "node-1")


async def wait_until_stored(api, handle):
    async with asyncio.timeout(5):
        while not list(ordinals(api.objects["IPAMBlock", "192-168-0-4-30"]["spec"], handle)):
            await asyncio.sleep(0.01)


def test_assign_is_idempotent(api):
    async def scenario(ipam):
        return [await ipam.assign(owner("a")), await ipam.assign(owner("b")), await ipam.assign(owner("a"))]

    first, second, again = with_ipam(api, scenario)
    assert first == again == FIRST[0]
    assert second == FIRST[1]


def test_retries_write_after_conflict(api):
    api.conflicts = 1

    async def scenario(ipam):
        await ipam.assign(owner("a"))
        await wait_until_stored(api, "handle-a")

    with_ipam(api, scenario)


def test_claims_next_block_when_full(api):
    async def scenario(ipam):
        return await asyncio.gather(*(ipam.assign(owner(str(n))) for n in range(6)))

    addresses = with_ipam(api, scenario)
    assert len(set(addresses)) == 6
    assert [address for address in addresses if address not in FIRST] == [
        IPv4Address("192.168.0.0"),
        IPv4Address("192.168.0.1"),
    ]
    assert api.objects["BlockAffinity", "node-1-192-168-0-0-30"]["spec"]["state"] == "confirmed"


@pytest.mark.parametrize("change", [{"disabled": True}, {"nodeSelector": "zone == 'b'"}])
def test_skips_disabled_or_unselected_pool(api, change):
    pool = api.objects["IPPool", "own"]
    api.put(pool | {"spec": pool["spec"] | change})
    with pytest.raises(NoAddressError, match=r"node-1: .* default/a"):
        with_ipam(api, lambda ipam: ipam.assign(owner("a")))


def test_fails_when_pool_is_exhausted(api):
    async def scenario(ipam):
        return await asyncio.gather(*(ipam.assign(owner(str(n))) for n in range(17)), return_exceptions=True)

    results = with_ipam(api, scenario)
    assert sum(isinstance(result, NoAddressError) for result in results) == 1


def test_requested_ip_claims_its_block(api):
    async def scenario(ipam):
        await ipam.assign_requested(owner("a"), IPv4Address("192.168.0.13"))

    with_ipam(api, scenario)
    assert api.objects["BlockAffinity", "node-1-192-168-0-12-30"]["spec"]["node"] == "node-1"


def test_ignores_requested_ip_outside_pools(api):
    before = dict(api.objects)
    with_ipam(api, lambda ipam: ipam.assign_requested(owner("a"), IPv4Address("10.9.9.9")))
    assert api.objects == before


def claims(api):
    return [name for kind, name in api.objects if kind == "BlockAffinity"]


def test_releases_empty_blocks_except_last(api):
    async def scenario(ipam):
        await ipam.assign(owner("a"))
        await ipam.assign_requested(owner("b"), IPv4Address("192.168.0.13"))
        assert len(claims(api)) == 2
        ipam.release("handle-a")
        ipam.release("handle-b")
        async with asyncio.timeout(5):
            while len(claims(api)) > 1:
                await asyncio.sleep(0.01)
        return await ipam.assign(owner("c"))

    address = with_ipam(api, scenario)
    (name,) = claims(api)
    assert address in IPv4Network(api.objects["BlockAffinity", name]["spec"]["cidr"])
