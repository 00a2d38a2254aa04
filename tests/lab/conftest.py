"""Fixtures for the tests in the subdirectories, each of which defines a `lab`. See tests/shared_lab.py."""

import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from ipaddress import ip_address
from itertools import permutations
from subprocess import PIPE

import pytest
import yaml
from kubernetes import client

from meshproof.cli.main import main
from meshproof.kube.cluster import Cluster
from meshproof.lab.access import LabAccess, environment
from meshproof.lab.admin import RunningLabAdmin
from meshproof.model.fleet import ClusterHandle
from meshproof.provision.environment.file import load_environment
from meshproof.provision.outages.journal import journal_of
from meshproof.provision.progress import NoProgress
from meshproof.provision.provider import provider_for
from tests.guards import local_guard
from tests.lab.access import NAMESPACE
from tests.lab.outages import leftovers
from tests.lab.polling import eventually
from tests.paths import ROOT
from tests.trials.faults import CATALOGUES
from tests.trials.faults.model import PlantedFault
from tests.trials.prove import TrialLab


@pytest.fixture(scope="session")
def meshproof():
    """Run the command in a subprocess: `meshproof("lab", "list", "--json")`."""

    def run(*arguments, **options):
        return subprocess.run(
            [sys.executable, "-m", "meshproof", *arguments],
            cwd=ROOT,
            capture_output=True,
            text=True,
            **options,
        )

    return run


@pytest.fixture(scope="module")
def admin(lab):
    return RunningLabAdmin(lab.state.name)


@pytest.fixture(scope="module")
def provider(lab):
    return provider_for(load_environment(lab.folder.environment))


@pytest.fixture(scope="module")
def fleet(lab, provider):
    return provider.up(load_environment(lab.folder.environment), folder=lab.folder.path, progress=NoProgress())


@pytest.fixture(scope="module")
def admin_clients(lab):
    with ExitStack() as stack:
        handles = (ClusterHandle(region, str(lab.folder.admin_kubeconfig), region) for region in lab.state.api)
        yield {handle.region: stack.enter_context(closing(Cluster(handle))) for handle in handles}


@pytest.fixture(scope="module")
def install(lab, admin_clients, tmp_path_factory):
    """Apply the manifest beside the lab's own. Return the environment file, which names the new kubeconfig."""
    folder, admin = tmp_path_factory.mktemp("access"), f"--kubeconfig={lab.folder.admin_kubeconfig}"

    def run(tier, *options, client=None, probes=None, **sections):
        document = yaml.safe_load(lab.folder.environment.read_text()) | sections
        del document["provider"]
        document |= {"tier": tier, "kubeconfig": "verifier", "probes": {"namespace": NAMESPACE, **(probes or {})}}
        document["policy"]["roles"]["client"] |= client or {}
        (file := folder / "env.yaml").write_text(yaml.safe_dump(document))
        account = [option for option in options if option == "--disruption"]
        assert (
            main(["rbac", str(file), "--apply", admin, *(option for option in options if option not in account)]) == 0
        )
        assert not account or main(["rbac", str(file), "--apply", admin, *account]) == 0
        (output := folder / "verifier").unlink(missing_ok=True)
        assert main(["kubeconfig", str(file), admin, *account, f"--output={output}", "--duration=20m"]) == 0
        return file

    run("read-only")
    yield run
    for account in (["--disruption"], []):
        assert main(["rbac", str(folder / "env.yaml"), "--revoke", admin, *account]) == 0
    for cluster in admin_clients.values():
        cluster.delete(f"/api/v1/namespaces/{NAMESPACE}")
    assert eventually(lambda: not any(cluster.has_namespace(NAMESPACE) for cluster in admin_clients.values()))


@pytest.fixture
def outages(lab, provider, fleet):
    """The outage injector. Teardown heals and asserts that nothing remains."""
    injector = provider.outages(local_guard(fleet))
    yield injector
    injector.heal()
    assert leftovers(lab) == ""
    assert not journal_of(fleet).path.exists()


@pytest.fixture
def trials(lab, tmp_path):
    return TrialLab(lab.state.name, tmp_path, narrow=True)


@pytest.fixture(scope="module")
def faults(lab):
    """The catalogue of the lab's profile, by name."""
    return {fault.name: fault for fault in CATALOGUES[lab.state.profile]()}


@pytest.fixture
def assert_detected(trials, faults, admin):
    """Plant unrelated faults together, so that one run verifies that each violates its requirement."""

    def run(*names, options=()):
        sample = [faults[name] for name in names]
        for fault, other in permutations(sample, 2):
            assert fault.requirement not in {other.requirement, *other.follows}, f"{other.name} masks {fault.name}"
        with ExitStack() as heal:
            for fault in sample:
                planted = PlantedFault(fault, admin)
                heal.callback(planted.heal)
                planted.apply()
                assert eventually(partial(fault.confirm, admin)), f"{fault.name} has no effect"
            options = [*options, *(option for fault in sample for option in fault.options)]
            result = trials.run_suites(*(f"--requirement={fault.requirement}" for fault in sample), *options)
        assert result.failing == {fault.requirement: "violated" for fault in sample}
        for fault in sample:
            assert fault.is_placed(result.violations(fault.requirement))
        return result

    return run


@pytest.fixture(scope="module")
def at(lab):
    """Run a command like `meshproof lab exec`: `at("us-east-1/node-1", "ip", "route")`."""
    access = LabAccess(lab)

    def run(location, *command):
        argv = access.command(location, command)
        return subprocess.run(argv, env=environment(), stdin=subprocess.DEVNULL, capture_output=True, text=True)

    return run


@pytest.fixture(scope="module")
def ping_new_pod(lab):
    """Ping a pod labelled `app: closed` during its creation; return (requested IP, assigned IP, ping output).

    `annotations(address)` returns the annotations that request the IP; `source` is the location of the ping.
    """

    def run(api, annotations, source):
        neighbour = api.read_namespaced_pod("demo-2-1", "default")
        address = str(ip_address(neighbour.status.pod_ip) + 40)
        spec = {
            "nodeName": neighbour.spec.node_name,
            "containers": [{"name": "pause", "image": neighbour.spec.containers[0].image}],
            "terminationGracePeriodSeconds": 0,
            "tolerations": [{"operator": "Exists"}],
        }
        metadata = {"name": "new-pod", "labels": {"app": "closed"}, "annotations": annotations(address)}
        # The shell interrupts ping, which then prints its statistics, when standard input is closed.
        script = f"ping -q -i 0.05 {address} & echo started; cat; kill -INT $!; wait"
        argv = LabAccess(lab).command(source, ["sh", "-c", script])
        with subprocess.Popen(argv, env=environment(), stdin=PIPE, stdout=PIPE, text=True) as ping:
            ping.stdout.readline()
            api.create_namespaced_pod("default", {"metadata": metadata, "spec": spec})
            try:
                assigned = eventually(lambda: api.read_namespaced_pod("new-pod", "default").status.pod_ip)
                return address, assigned, ping.communicate()[0]
            finally:
                api.delete_namespaced_pod("new-pod", "default")

    return run


@pytest.fixture(scope="session")
def daemon_set_stopped():
    """A context manager that stops a DaemonSet's pods with a nodeSelector that matches no node."""

    @contextmanager
    def stopped(api_client, namespace, name, selector):
        daemon_sets, pods = client.AppsV1Api(api_client), client.CoreV1Api(api_client)

        def select_nodes(**labels):
            patch = {"spec": {"template": {"spec": {"nodeSelector": labels}}}}
            daemon_sets.patch_namespaced_daemon_set(name, namespace, patch)

        def running():
            return pods.list_namespaced_pod(namespace, label_selector=selector).items

        select_nodes(nowhere="yes")
        try:
            assert eventually(lambda: not running())
            yield
        finally:
            select_nodes(nowhere=None)

    return stopped
