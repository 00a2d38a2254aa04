"""The faults of the `azure-cilium` profile, lowest layer first."""

from __future__ import annotations

from lab.cilium.policy.enforcer import TABLE
from lab.faults.cilium import addressing, control, mtu, policy, reachability, routing, wire
from lab.faults.cilium.place import LAB
from lab.faults.cloud import cloud_faults
from lab.faults.database import database_faults
from lab.faults.database_answers import answer_faults
from lab.faults.dns import dns_faults
from lab.faults.formation import formation_faults
from lab.faults.partition import partition_faults
from lab.faults.policy import policy_faults
from lab.faults.rules import rules_faults
from lab.faults.survival import survival_faults
from lab.faults.tls import tls_faults
from lab.faults.underlay import underlay_faults

FAULTS = (
    *addressing.FAULTS,
    *cloud_faults(LAB),
    *partition_faults(LAB),
    *rules_faults(LAB),
    *underlay_faults(LAB),
    *routing.FAULTS,
    *mtu.FAULTS,
    *wire.FAULTS,
    *reachability.FAULTS,
    *control.FAULTS,
    *policy.FAULTS,
    *policy_faults(LAB, TABLE, "lxc"),
    *dns_faults(LAB),
    *tls_faults(LAB),
    *database_faults(LAB),
    *answer_faults(),
    *survival_faults(LAB),
    *formation_faults(LAB),
)
