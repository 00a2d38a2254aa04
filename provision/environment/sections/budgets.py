"""The environment file's `budgets` section: latency, throughput and recovery limits."""

from __future__ import annotations

from pydantic import Field

from analysis.core.plan import Budgets
from provision.environment.sections.section import Section
from provision.environment.values import Duration, Ratio


class BudgetSettings(Section):
    """Limits that measurements are compared with."""

    convergence: Duration = Field(
        default=Budgets().convergence, description="time for a route change to reach all nodes"
    )
    pod_ready: Duration = Field(
        default=Budgets().pod_ready, description="time until a running pod is reachable from the other regions"
    )
    rtt_overhead: Duration = Field(default=Budgets().rtt_overhead, description="pod-to-pod RTT minus node-to-node RTT")
    throughput_ratio: Ratio = Field(
        default=Budgets().throughput_ratio, description="minimum ratio of pod to node throughput"
    )
    rto: Duration = Field(default=Budgets().rto, description="recovery time objective for the loss of a region")
    dns_answer: Duration = Field(default=Budgets().dns_answer, description="DNS query latency, for any response code")
    dns_change: Duration = Field(
        default=Budgets().dns_change, description="propagation time of a DNS record change, including caches"
    )
    clock_offset: Duration = Field(default=Budgets().clock_offset, description="clock offset between any two nodes")
    stall: Duration = Field(default=Budgets().stall, description="longest pause in a transfer")
    rejoin: Duration = Field(
        default=Budgets().rejoin,
        description="time for a restored region to rejoin the database with all its replicas",
    )
    certificate: Duration = Field(
        default=Budgets().certificate, description="minimum remaining validity of every certificate"
    )
