"""A lab's budgets and faults follow the host's speed, and those of a file do not."""

from dataclasses import replace
from datetime import timedelta
from unittest.mock import Mock

import pytest

from meshproof.lab.network.fabric import IPIP_PEERING_RATE
from meshproof.lab.runtime import speed
from meshproof.lab.topology import aws_calico, azure_cilium, topology_from_spec
from meshproof.model.plan import Budgets
from meshproof.model.section import keys
from meshproof.probes.database.interface import workload_timeout
from meshproof.provision.environment.model import Environment
from meshproof.provision.provider import resolve_environment
from meshproof.provision.providers.lab import LabProvider, request_timeout, scaling_note, with_scaled_defaults
from tests.trials.faults import catalogue

SLOW = replace(aws_calico("slow"), slowdown=2.5)
FACTORS = [1.0, 1.5, 2.5, speed.MAX_SLOWDOWN]


@pytest.fixture
def slow_host(monkeypatch):
    monkeypatch.setattr(speed, "host_slowdown", lambda: 2.5)


def ms(value):
    return timedelta(milliseconds=value)


@pytest.mark.parametrize(
    ("rounds", "factor"),
    [([0.3] * 5, 1), ([1.2] * 5, 1), ([1, 1, 1, 9, 9], 1), ([2.3, 2.4, 2.4, 2.6, 1], 2.5), ([30] * 5, 4)],
)
def test_the_factor_is_the_median_within_limits(rounds, factor):
    assert speed.slowdown_of([factor * speed.REFERENCE_S for factor in rounds]) == factor


def test_rounds_are_timed_by_the_wall_clock(fake_clock, monkeypatch):
    monkeypatch.setattr("zlib.compress", lambda _data: speed.time.sleep(1))
    assert speed.slowdown_of(speed.time_rounds()) == speed.MAX_SLOWDOWN


def test_a_fast_host_has_the_lab_s_own_budgets():
    lab = aws_calico("fast")
    assert lab.plan.budgets == Budgets(
        dns_change=ms(10_000), rejoin=ms(90_000), rto=ms(40_000), rtt=ms(25), rtt_spread=ms(5)
    )
    assert scaling_note(lab, lab.budgets) == ()


def test_a_slow_host_has_looser_budgets(slow_host):
    assert resolve_environment("lab").budgets == Budgets(
        convergence=ms(75_000),
        pod_ready=ms(37_500),
        dns_change=ms(62_500),
        rejoin=ms(562_500),
        rto=ms(100_000),
        rtt=ms(62.5),
        rtt_spread=ms(12.5),
        rtt_overhead=ms(5),
        jitter=ms(25),
        throughput_ratio=0.32,
        throughput_mbps=4,
    )


@pytest.mark.parametrize("slowdown", FACTORS)
def test_a_named_lab_keeps_its_budgets(slowdown, tmp_path):
    lab = replace(SLOW, slowdown=slowdown)
    provider = resolve_environment("lab").provider
    (file := tmp_path / "lab.yaml").write_text(Environment.from_plan(lab.plan, provider=provider).to_yaml())
    assert topology_from_spec(lab.to_spec()) == lab
    assert resolve_environment(str(file)).plan() == lab.plan


def test_the_budgets_of_a_file_are_not_scaled(slow_host, tmp_path):
    written = Budgets(rto=ms(35_000))
    (file := tmp_path / "lab.yaml").write_text(replace(resolve_environment("lab"), budgets=written).to_yaml())
    assert resolve_environment(str(file)).budgets == written
    assert scaling_note(SLOW, written) == ()


def test_a_kept_lab_runs_with_the_budgets_of_the_file(monkeypatch, tmp_path):
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path))
    environment, written = resolve_environment("lab"), Budgets(rto=ms(35_000))
    (file := tmp_path / "own.yaml").write_text(replace(environment, budgets=SLOW.budgets).to_yaml())
    monkeypatch.setattr(LabProvider, "_launch", Mock(return_value=Mock(folder=Mock(environment=file))))
    monkeypatch.setattr("meshproof.provision.providers.lab.detach", Mock())
    assert LabProvider().persist(replace(environment, budgets=written), progress=Mock()).budgets == written


@pytest.mark.parametrize("slowdown", [2.0, *FACTORS])
def test_a_slow_host_declares_the_same_budgets(slowdown):
    lab = replace(SLOW, slowdown=slowdown)
    fast, slow = aws_calico("fast").budgets, with_scaled_defaults(lab, lab.budgets)
    assert [key for key in keys(Budgets) if slow.declares(key) != fast.declares(key)] == []
    of_a_file = with_scaled_defaults(lab, Budgets(jitter=ms(7)))
    assert list(filter(of_a_file.declares, keys(Budgets))) == ["jitter"]


@pytest.mark.parametrize(
    ("slowdown", "engine", "seconds"), [(1, "postgresql", 3), (2.5, "postgresql", 7.5), (2.5, "cockroachdb", 10)]
)
def test_clients_of_the_stand_in_wait_longer_on_a_slow_host(slowdown, engine, seconds):
    assert workload_timeout(replace(SLOW, slowdown=slowdown).plan, engine) == timedelta(seconds=seconds)


@pytest.mark.parametrize(("written", "seconds"), [(30, 75), (20, 20)])
def test_only_the_default_request_timeout_is_scaled(written, seconds):
    environment = resolve_environment("lab")
    environment = replace(environment, probes=replace(environment.probes, request_timeout=timedelta(seconds=written)))
    assert request_timeout(SLOW, environment) == timedelta(seconds=seconds)


def test_the_note_names_the_factor_and_only_the_scaled_budgets():
    edited = Budgets(rto=SLOW.budgets.rto, rejoin=SLOW.budgets.rejoin, rtt=ms(30))
    assert scaling_note(SLOW, edited) == (("budgets", "scaled for a host that is 2.5 times slower: rto, rejoin"),)


@pytest.mark.parametrize("slowdown", FACTORS)
def test_faults_exceed_the_scaled_budgets(slowdown):
    lab = replace(azure_cilium("slow"), slowdown=slowdown)
    budgets, steps = lab.budgets, {fault.name: fault.steps[0] for fault in catalogue(lab)}

    def mbps(name):
        (rate,) = (word for word in steps[name].inject if word.endswith("mbit"))
        return int(rate.removesuffix("mbit"))

    assert steps["slow-tunnel"].delay == 10 * budgets.rtt_overhead
    assert 2 * budgets.rtt_spread < steps["delay-on-one-node"].delay < budgets.rtt
    assert steps["delay-on-sql-port"].delay == 3 * budgets.rtt_spread
    assert steps["delay-between-regions"].delay > 1.5 * budgets.rtt
    assert steps["jitter-on-one-link"].jitter == 4 * budgets.jitter
    assert steps["database-failover-slow"].settings == {"ttl": 3 * budgets.rto.total_seconds()}
    assert 2 * mbps("uplink-shaped") < budgets.throughput_mbps < mbps("downlink-shaped")
    assert 2e6 * mbps("throttled-tunnel") < budgets.throughput_ratio * IPIP_PEERING_RATE
