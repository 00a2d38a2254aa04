"""The environment file's `budgets` section: latency, throughput and recovery limits."""

from __future__ import annotations

from datetime import timedelta
from typing import Annotated

from pydantic import AfterValidator, Field

from meshproof.model.plan import Budgets
from meshproof.provision.environment.sections.section import Section
from meshproof.provision.environment.values import Duration, IntRange, Ratio, invalid_value

MAX_SOAK = timedelta(minutes=45)


def _within_pod_lifetime(soak: timedelta) -> timedelta:
    if soak > MAX_SOAK:
        raise invalid_value("is too long", "at most 45m, because the probe pods exit after an hour")
    return soak


Soak = Annotated[Duration, AfterValidator(_within_pod_lifetime)]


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
    loss: Ratio = Field(default=Budgets().loss, description="share of lost packets between pods")
    rtt: Duration = Field(default=Budgets().rtt, description="99th percentile of the RTT between pods")
    rtt_spread: Duration = Field(
        default=Budgets().rtt_spread, description="median RTT of a node pair minus that of its peers"
    )
    jitter: Duration = Field(
        default=Budgets().jitter, description="90th percentile of a node pair's RTT minus its minimum"
    )
    throughput_mbps: Annotated[int, IntRange(1, 1000)] = Field(
        default=Budgets().throughput_mbps, description="minimum throughput of one connection between pods, in Mbit/s"
    )
    peer_throughput_ratio: Ratio = Field(
        default=Budgets().peer_throughput_ratio, description="minimum ratio of a node pair's throughput to its peers'"
    )
    keepalive: Duration = Field(
        default=Budgets().keepalive, description="longest TCP keepalive interval of the database and its clients"
    )
