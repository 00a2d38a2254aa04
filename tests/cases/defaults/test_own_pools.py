"""A cluster's own pool that differs from the environment file is the cause, and no other object gets a fix."""

import shutil
from dataclasses import replace
from ipaddress import IPv4Network

import pytest

from meshproof.model.facts import Addressing, Inventory, IpamBlock
from meshproof.model.fleet import Fleet
from meshproof.storage.facts import facts_file, read_facts, write_facts
from meshproof.suites.addressing import test_allocation as allocation
from tests.cases.replays import replay_in_process
from tests.paths import ROOT

HEALTHY = {cni: ROOT / f"tests/cases/real_faults/{cni}-probes-healthy" for cni in ("calico", "cilium")}
OTHER_CIDR = IPv4Network("100.96.0.0/18")


def verdict(addressing):
    plan = read_facts(HEALTHY["calico"] / "fleet.json", Fleet).plan
    inventory = read_facts(facts_file(HEALTHY["calico"] / "facts", "inventory"), Inventory)
    return allocation.test_pod_ips_are_in_pod_cidr(plan, inventory, addressing)


def own_pool(cni):
    """Return the recorded addressing without the first cluster's own pool, and that pool."""
    facts = read_facts(facts_file(HEALTHY[cni] / "facts", "addressing"), Addressing)
    own = next(pool for pool in facts.pools if pool.allocates_to_pods)
    return replace(facts, pools=tuple(pool for pool in facts.pools if pool != own)), own


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cni", "change", "cause"),
    [
        ("calico", {"disabled": True}, "IPPool {name} in {region}: spec.disabled is true"),
        ("calico", {"cidr": OTHER_CIDR}, "IPPool {name} in {region}: spec.cidr is 100.96.0.0/18, but the environment"),
        ("cilium", {"cidr": OTHER_CIDR}, "{region}: pool {name}, 100.96.0.0/18: outside the pod CIDR"),
    ],
    ids=["disabled", "cidr", "cilium"],
)
def test_the_screen_names_the_pool(cni, change, cause, tmp_path):
    folder = shutil.copytree(HEALTHY[cni], tmp_path / "run", ignore=shutil.ignore_patterns("manifest.json"))
    facts, own = own_pool(cni)
    write_facts(
        facts_file(folder / "facts", "addressing"), replace(facts, pools=(*facts.pools, replace(own, **change)))
    )

    report = replay_in_process(folder, tmp_path / "reports")

    assert cause.format(name=own.name, region=own.region) in " ".join(" ".join(report["screen"]).split())
    assert (report["root_cause"]["fix"], report["other_causes"]) == (None, [])


def test_addresses_of_such_a_pool_are_no_further_findings():
    facts, own = own_pool("calico")
    block = IpamBlock(own.region, next(OTHER_CIDR.subnets(new_prefix=26)), None)
    facts = replace(facts, pools=(*facts.pools, replace(own, cidr=OTHER_CIDR)), blocks=(*facts.blocks, block))

    assert [finding.setting.path for finding in verdict(facts).violations] == ["spec.cidr"]


@pytest.mark.parametrize("change", [{"disabled": True}, {"cidr": OTHER_CIDR}], ids=["disabled", "cidr"])
def test_such_a_pool_is_no_fault_beside_the_planned_one(change):
    facts, own = own_pool("calico")
    facts = replace(facts, pools=(*facts.pools, own, replace(own, name="former", **change)))

    assert verdict(facts).outcome.value == "met"
