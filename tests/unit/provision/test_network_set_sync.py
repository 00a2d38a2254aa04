"""The tokens of Calico's policy add-on, with the installed program, arguments and roles against a model of the API."""

import json
import re
import threading
from base64 import b64decode
from datetime import timedelta
from functools import cache
from types import SimpleNamespace
from urllib.error import HTTPError

import pytest

from meshproof.provision.incluster import network_set_sync
from tests.unit.provision.addon_recorder import Recorder, sample

LOCAL, REMOTE = "us-east-1", "us-east-2"
DAY = timedelta(days=1).total_seconds()


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    return Recorder(sample("calico")).install(tmp_path_factory.mktemp("state"))


class EndOfTestError(Exception):
    pass


class Clusters:
    """Authenticates and authorizes as kube-apiserver does. The kubelet updates the mounted Secret during a sleep."""

    def __init__(self, installed, *, max_lifetime=float("inf"), outage=(0, 0)):
        self.objects, self.max_lifetime, self.outage, self.now = cache(installed.objects), max_lifetime, outage, 0
        self.secret = self.named(LOCAL, "Secret", "network-set-sync")["data"].copy()
        self.mounted = self.secret.copy()
        (line,) = {line for line in installed.lines(REMOTE) if "create token remote-pod-reader" in line}
        self.expiry = {"issued-token": min(max_lifetime, int(re.search(r"--duration=(\d+)s", line)[1]))}

    def named(self, region, kind, name):
        return next(item for item in self.objects(region, kind) if item["metadata"]["name"] == name)

    def is_valid(self, credentials=f"/remotes/{REMOTE}."):
        token = b64decode(self.mounted[credentials.removeprefix("/remotes/") + "token"]).decode()
        return self.now < self.expiry[token]

    def authorize(self, region, account, verb, path):
        namespace, resource, name, *subresource = path.removeprefix("/api/v1/namespaces/").split("/")
        wanted = {
            "verbs": verb,
            "resources": "/".join([resource, *subresource]),
            "resourceNames": name,
            "apiGroups": "",
        }
        subject = {"kind": "ServiceAccount", "namespace": namespace, "name": account}
        bindings = (item for item in self.objects(region, "RoleBinding") if subject in item["subjects"])
        roles = (self.named(region, "Role", binding["roleRef"]["name"]) for binding in bindings)
        rules = (rule for role in roles if role["metadata"]["namespace"] == namespace for rule in role["rules"])
        assert any(all(value in rule[key] for key, value in wanted.items()) for rule in rules)

    def request(self, method, path, body, *, server="", credentials=""):
        if not server:
            self.authorize(LOCAL, "network-set-sync", method.lower(), path)
            self.secret |= body["data"]
            return {}
        if self.outage[0] <= self.now < self.outage[1]:
            raise TimeoutError
        if not self.is_valid(credentials):
            raise HTTPError(server, 401, "Unauthorized", {}, None)
        self.authorize(REMOTE, "remote-pod-reader", {"POST": "create"}[method], path)
        token = f"token-{self.now}"
        self.expiry[token] = self.now + min(self.max_lifetime, body["spec"]["expirationSeconds"])
        return {"status": {"token": token}}

    def run(self, monkeypatch, days):
        """Run the renewal of the remote region's token, and return whether it ever succeeded."""

        def sleep(seconds):
            self.now, self.mounted = self.now + seconds, self.secret.copy()
            if self.now > days * DAY:
                raise EndOfTestError

        monkeypatch.setattr(network_set_sync, "request", self.request)
        monkeypatch.setattr(network_set_sync, "time", SimpleNamespace(sleep=sleep))
        (container,) = self.named(LOCAL, "Deployment", "network-set-sync")["spec"]["template"]["spec"]["containers"]
        (token,) = (token for token in json.loads(container["command"][-1]) if token["key"] == f"{REMOTE}.token")
        with pytest.raises(EndOfTestError):
            network_set_sync.renew(token, renewed := threading.Event())
        return renewed.is_set()


def test_no_token_is_permanent_and_that_of_0_3_0_is_revoked_last(installed):
    assert "service-account-token" not in json.dumps(installed.objects(REMOTE))
    lines = [call.line for call in installed.calls]
    first = lines.index("kubectl delete secret remote-pod-reader -n meshproof-system --ignore-not-found")
    assert ["deployment/network-set-sync" in str(part) for part in (lines[:first], lines[first:])] == [True, False]


@pytest.mark.parametrize(("settings", "days"), [({}, 8), ({"max_lifetime": 3600}, 1), ({"outage": (0, 6 * DAY)}, 8)])
def test_token_is_renewed_before_it_expires(installed, monkeypatch, settings, days):
    clusters = Clusters(installed, **settings)
    assert clusters.run(monkeypatch, days)
    assert clusters.is_valid()
    assert clusters.expiry["issued-token"] < clusters.now


def test_expired_token_names_the_remedy(installed, monkeypatch, capsys):
    clusters = Clusters(installed)
    clusters.now = 8 * DAY
    assert not clusters.run(monkeypatch, days=8)
    assert "run `meshproof provision addons` again" in capsys.readouterr().err
