"""A region is killed only if its pods can return, and if the other regions are at rest."""

from base64 import b64encode
from datetime import timedelta
from unittest.mock import Mock

import pytest
from cryptography.x509 import BasicConstraints

from meshproof.certificates import HOUR, certificate_pem, key_pem, named, new_key
from meshproof.kube.errors import ApiError
from meshproof.model.fleet import DatabaseAccess, OutageMode
from meshproof.provision.outages import OutageError, OutageRequest
from meshproof.provision.outages.components import plan_database_pod_deletion
from tests.unit.provision.outages.api_double import NAME, PODS, Client
from tests.unit.scenarios.survival.model import EAST, WEST

SECRET = "cockroachdb.node"
KEYS = {name: new_key() for name in ("ca", "intermediate", "other", "node")}
UNDER_PRESSURE = [{"type": "Ready", "status": "True"}, {"type": "MemoryPressure", "status": "True"}]


@pytest.fixture
def try_restart(servers, east, outages, monkeypatch):
    """The StatefulSet's controller acts when the old pod has gone."""
    watch = Client.watch
    monkeypatch.setattr(Client, "watch", lambda *args, **keys: east.reconcile(east[NAME]) or watch(*args, **keys))
    outages.guard.stop = Mock()
    request = OutageRequest(OutageMode.PODS, (EAST,))
    return lambda pod=PODS[-1]: servers.outages("runner", guard=outages.guard).try_restart(
        request, EAST, pod, lambda: None
    )


def test_the_trial_deletes_the_last_pod_with_its_grace_period(east, outages, try_restart):
    try_restart()
    assert (east.log, east.pods_of(NAME)) == ([f"deleted {PODS[-1]}"], PODS)
    outages.guard.stop.assert_not_called()


def test_no_other_pod_takes_the_place_of_one_that_is_gone(east, try_restart):
    with pytest.raises(OutageError, match="pod gone was deleted before"):
        try_restart("gone")
    assert east.log == []


def test_a_pod_that_admission_rejects_is_the_only_loss(east, outages, try_restart):
    east.stuck.add(NAME)
    east.add("events", EAST, "new", lastTimestamp="2026-01-02T00:00:00Z", message='violates PodSecurity "restricted"')
    east.add("events", EAST, "old", lastTimestamp="2026-01-01T00:00:00Z", message="exceeded quota")
    with pytest.raises(OutageError, match=f"pod {PODS[-1]} was not created again") as caught:
        try_restart()
    assert caught.value.observed == 'violates PodSecurity "restricted"'
    assert f"kubectl --context {EAST} -n {EAST} annotate --overwrite statefulset {NAME}" in caught.value.remedy
    assert (east.pods_of(NAME), east.replicas()) == (PODS[:-1], 3)
    assert PODS[-1] in outages.guard.stop.call_args_list[0].args[0]


def test_a_pod_that_does_not_start_is_the_only_loss(east, try_restart):
    east.starts_ready = False
    with pytest.raises(OutageError, match=f"(?s)was not Ready 20 s after.*describe pod {PODS[-1]}"):
        try_restart()
    assert east.log == [f"deleted {PODS[-1]}"]


@pytest.mark.parametrize(
    "obstacle",
    [
        lambda servers: servers[EAST].remove("data-0"),
        lambda servers: servers[WEST]["node-1"]["spec"].update(unschedulable=True),
        lambda servers: vars(servers).update(denies_scale_up=True),
        lambda servers: servers[EAST].shell_output.update({PODS[0]: ""}),
    ],
)
def test_what_refuses_the_outage_refuses_the_trial(servers, east, try_restart, obstacle):
    obstacle(servers)
    with pytest.raises(OutageError):
        try_restart()
    assert east.log == []


@pytest.mark.parametrize("mode", [OutageMode.PODS, OutageMode.POD_EACH, OutageMode.SHUTDOWN, OutageMode.ISOLATION])
@pytest.mark.parametrize(
    ("name", "part", "change", "reason"),
    [
        ("node-1", "spec", {"unschedulable": True}, "node node-1 of pod cockroachdb-1 is cordoned"),
        ("node-1", "status", {"conditions": UNDER_PRESSURE}, "has MemoryPressure=True"),
        (NAME, "status", {"updateRevision": "c"}, "an update that is not rolled out"),
        (NAME, "metadata", {"generation": 2}, "has not observed"),
        (NAME, "spec", {"replicas": 2}, "is scaling down"),
    ],
)
def test_maintenance_in_another_region(servers, outages, mode, name, part, change, reason):
    servers.settings |= {"partition_image": "nft", "database": DatabaseAccess("root", "ca.crt")}
    servers[WEST][name][part].update(change)
    outages.assert_refused(f"(?s){WEST}.*must survive the outage.*{reason}", mode)
    with pytest.raises(OutageError, match=reason):
        plan_database_pod_deletion(servers.fleet("runner"), EAST).verify_targets()


def issued(subject, issuer, remaining=HOUR):
    return certificate_pem(
        named(subject),
        KEYS[subject],
        named(issuer),
        KEYS[issuer],
        BasicConstraints(subject != "node", None),
        remaining=remaining,
    )


@pytest.fixture
def volume(servers, east, tmp_path):
    (tmp_path / "ca.crt").write_bytes(issued("ca", "ca"))
    servers.settings["database"] = DatabaseAccess("root", str(tmp_path / "ca.crt"))
    east[PODS[1]]["spec"]["volumes"].append(volume := {"name": "certs", "secret": {"secretName": SECRET}})
    return volume


def store(east, entries):
    east.add("secrets", EAST, SECRET, data={key: b64encode(pem).decode() for key, pem in entries.items()})


@pytest.mark.usefixtures("volume")
@pytest.mark.parametrize("key", ["node.crt", "tls.crt"])
@pytest.mark.parametrize(
    ("certificate", "reason"),
    [
        (lambda: issued("node", "other"), "not valid under the CA of the running nodes"),
        (lambda: issued("node", "ca", timedelta(minutes=-1)), "is not valid now"),
        (lambda: b"text", "cannot be evaluated"),
    ],
)
def test_a_secret_that_no_longer_holds_what_the_pods_loaded(east, outages, key, certificate, reason):
    store(east, {key: certificate(), "ca.crt": issued("other", "other")})
    outages.assert_refused(reason)


@pytest.mark.usefixtures("volume")
@pytest.mark.parametrize("issuer", ["ca", "intermediate"])
def test_a_valid_secret(east, outages, issuer):
    store(
        east,
        {
            "node.crt": issued("node", issuer) + issued("intermediate", "ca"),
            "node.key": key_pem(KEYS["node"]),
            "ca.crt": issued("ca", "ca"),
            "ui.crt": issued("node", "other"),
        },
    )
    assert "Secret" in dict(outages.dry_run())


@pytest.mark.usefixtures("volume")
def test_a_secret_of_which_one_entry_was_replaced(east, outages):
    store(east, {"node.crt": issued("node", "ca"), "ca.crt": issued("other", "other")})
    outages.assert_refused("would not trust its peers")
    store(east, {"node.crt": issued("node", "ca"), "node.key": key_pem(KEYS["other"])})
    outages.assert_refused("does not match node.key")
    store(east, {})
    outages.assert_refused("is empty")


def test_a_missing_secret(outages, volume):
    outages.assert_refused(f"{SECRET}, which does not exist")
    del volume["secret"]
    volume["projected"] = {"sources": [{"secret": (source := {"name": SECRET})}]}
    outages.assert_refused(f"{SECRET}, which does not exist")
    source["optional"] = True
    assert outages.dry_run()


@pytest.mark.usefixtures("volume")
def test_a_secret_that_cannot_be_read(servers, east, outages):
    def respond(region, key, item):
        if key[0] == "secrets":
            raise ApiError(region, "GET secrets", 403, "forbidden")
        return item

    store(east, {})
    servers.respond = respond
    outages.assert_refused("(?s)cannot be read.*meshproof rbac")
