"""Run the add-on stage with kubectl and helm replaced by a recorder."""

import json
from dataclasses import dataclass, field
from pathlib import Path
from subprocess import CompletedProcess
from unittest.mock import patch

import yaml

from meshproof.model.fleet import ClusterHandle
from meshproof.provision.addons.stage import install_addons
from meshproof.provision.environment.model import Environment
from meshproof.provision.progress import NoProgress
from meshproof.provision.steps import StepContext, StepRunner
from tests.cases.manifests.fake_cluster import merged

ROOT = Path(__file__).parents[3]
COREFILES = ROOT / "tests/unit/analysis/dns/corefiles"
KINDS = ("calico", "cilium", "native")
OUTPUTS = {
    "helm version": "v4.2.0",
    "helm show crds": "kind: CustomResourceDefinition",
    "kubectl create token": "issued-token\n",
    "ip route show": "192.168.82.64/26 via 10.1.1.10",
}


def sample(kind, **changes):
    """A sample environment of the project, with a merge patch applied."""
    data = yaml.safe_load(
        (ROOT / f"examples/environments/{'azure-cilium' if kind == 'cilium' else 'aws-calico'}.yaml").read_text()
    )
    data["cni"].pop("federation", None)  # the add-on installs open-source Calico
    if kind == "native":
        bgp = dict.fromkeys(("as_number", "cluster_id", "route_reflectors"))
        data |= {
            "profile": "custom",
            "cni": {"kind": kind},
            "regions": [merged(region, bgp) for region in data["regions"]],
        }
    client = {"label": "app=cockroachdb-client", "namespace": [region["name"] for region in data["regions"]]}
    data["policy"]["roles"]["client"] = client
    return Environment.parse(merged(data, changes))


@dataclass(frozen=True)
class Call:
    """`line` is the command line without --kubeconfig and the context."""

    region: str
    line: str
    stdin: str
    logged: bool


@dataclass
class Recorder:
    """`existing` overrides what `kubectl get` returns, by its first arguments ("secret cilium-ca").

    `outputs` and `errors` are what other commands print, by a part of their line.
    """

    environment: Environment
    existing: dict = field(default_factory=dict)
    outputs: dict = field(default_factory=dict)
    errors: dict = field(default_factory=dict)
    calls: list[Call] = field(default_factory=list)

    def install(self, folder):
        clusters = [ClusterHandle(region.name, "admin.conf", region.name) for region in self.environment.regions]
        with patch.object(StepContext, "run", self._run), patch("shutil.which", str):
            install_addons(self.environment, clusters, folder, StepRunner(folder / "logs", NoProgress()))
        return self

    def lines(self, region):
        return [call.line for call in self.calls if call.region == region]

    def objects(self, region, *kinds):
        applied = (call for call in self.calls if call.region == region and "--filename=-" in call.line)
        return [
            item for call in applied for item in json.loads(call.stdin)["items"] if not kinds or item["kind"] in kinds
        ]

    def values(self, region, release):
        (call,) = (call for call in self.calls if call.region == region and f"--install {release} " in call.line)
        return json.loads(call.stdin)

    def _run(self, argv, *, stdin="", check=True, log_stdout=True):
        tool, kubeconfig, context, *arguments = argv
        assert kubeconfig == "--kubeconfig=admin.conf"
        region, line = self.environment.plan().region(context.partition("=")[2]), " ".join([tool, *arguments])
        self.calls.append(Call(region.name, line, stdin, log_stdout))
        objects = bare_cluster(region) | self.existing
        found = [json.dumps(value) for key, value in objects.items() if line.startswith(f"kubectl get {key} ")]
        found += [text for part, text in (OUTPUTS | self.outputs).items() if part in line]
        error = "".join(text for part, text in self.errors.items() if part in line)
        return CompletedProcess(argv, int(bool(error)), "".join(found), error)


def bare_cluster(region):
    nodes = [
        {
            "metadata": {"name": f"{region.name}-{n}"},
            "status": {
                "addresses": [{"type": "InternalIP", "address": str(region.node_cidr[10 + n])}],
                "allocatable": {"cpu": "8", "memory": "32386548Ki"},
            },
        }
        for n in range(region.node_count)
    ]
    return {
        "nodes": {"items": nodes},
        "configmap coredns": {"data": {"Corefile": (COREFILES / "kubeadm").read_text()}},
        "deployment coredns": {"spec": {"replicas": 1}},
        "statefulset": {"status": {}, "spec": {"template": {"spec": {"containers": [{"image": "cockroach:v1"}]}}}},
        "configmap kube-root-ca.crt": {"data": {"ca.crt": "certificate"}},
        "endpointslice": {"endpoints": [{"addresses": [str(region.node_cidr[10])]}], "ports": [{"port": 6443}]},
    }
