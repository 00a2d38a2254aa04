"""The commands that restore an object."""

import json

import pytest
import yaml
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from meshproof.analysis.drift.kinds import FELIX
from meshproof.analysis.drift.objects import compare_objects
from meshproof.analysis.drift.undo import undo_of
from meshproof.kube.stored import store
from meshproof.model.advice import Precondition
from meshproof.model.facts.objects import Objects, Purpose
from meshproof.reporting.confirm import has_credential
from tests.cases.changes.mesh_api import COREDNS, COREFILE, CRDS, DNS, INSTALLED, POLICY, Mesh, apply_patch
from tests.cases.changes.test_objects import NETS, PORT_60, allow

pytestmark = pytest.mark.slow

KEYS = st.sampled_from(["name", "a", "b/c", "~1", "0", "-"])
VALUES = st.recursive(
    st.sampled_from([0, 2, "", "x", "y", "2", "a\nb"]),
    lambda inner: st.lists(inner, max_size=5) | st.dictionaries(KEYS, inner, max_size=3),
    max_leaves=10,
)
LABELS = st.dictionaries(KEYS, st.sampled_from(["x", "y"]), max_size=2)


@st.composite
def edited(draw, value):
    """Return a value with some of its parts replaced, removed or inserted."""
    if not isinstance(value, dict | list):
        return draw(st.just(value) | VALUES)
    pairs = value.items() if isinstance(value, dict) else enumerate(value)
    kept = [(key, draw(edited(part))) for key, part in pairs if draw(st.integers(0, 4))]
    for pair in draw(st.lists(st.tuples(KEYS, VALUES), max_size=2)):
        kept.insert(draw(st.integers(0, len(kept))), pair)
    return dict(kept) if isinstance(value, dict) else [part for _, part in kept]


def felix(version, spec, labels):
    metadata = {"name": "default", "uid": "1", "resourceVersion": version} | ({"labels": labels} if labels else {})
    return {"apiVersion": CRDS, "kind": FELIX.name, "metadata": metadata, "spec": spec}


def patch_of(undo):
    command = undo.commands[0]
    return json.loads(command.stdin or command.arguments[-1])


def patch_between(*items):
    runs = (Objects(INSTALLED, (store(item, "east", FELIX, CRDS, Purpose.CNI),)) for item in items)
    return next((patch_of(undo_of(change, ())) for change in compare_objects(*runs)), None)


@settings(max_examples=100)
@given(st.dictionaries(KEYS, VALUES, min_size=1), LABELS, LABELS, st.data())
def test_the_patch_restores_any_edit_and_is_refused_after_another(spec, old_labels, new_labels, data):
    before, after = felix("1", spec, old_labels), felix("2", data.draw(edited(spec)), new_labels)
    assume(patch := patch_between(before, after))
    restored = apply_patch(after, patch)
    assert (restored["spec"], restored["metadata"].get("labels", {})) == (spec, old_labels)
    with pytest.raises(ValueError, match="resourceVersion"):
        apply_patch(felix("3", after["spec"], new_labels), patch)


@pytest.fixture
def mesh():
    return Mesh()


def undo(mesh):
    (change,) = mesh.changes()
    return undo_of(change, mesh.read().objects)


def words(undo):
    return [" ".join(command.arguments[:3]) for command in undo.commands]


def test_a_report_of_the_status_does_not_stop_the_undo_of_a_workload(mesh):
    api = mesh.passes()
    api.patch(COREDNS, {"spec": {"replicas": 0}})
    patch = patch_of(undo(mesh))
    api.patch(COREDNS, {"status": {"readyReplicas": 0}})
    assert apply_patch(api.objects[COREDNS], patch)["spec"]["replicas"] == 1
    api.patch(COREDNS, {"spec": {"replicas": 3}})
    with pytest.raises(ValueError, match="generation"):
        apply_patch(api.objects[COREDNS], patch)


def test_an_object_without_a_status_is_guarded_by_its_version(mesh):
    mesh.api.patch(POLICY, {"metadata": {"generation": 1, "labels": {"a": "1"}}})
    mesh.passes().patch(POLICY, {"metadata": {"labels": {"a": None}}})
    patch = patch_of(undo(mesh))
    mesh.api.patch(POLICY, {"metadata": {"labels": {"a": "2"}}})
    with pytest.raises(ValueError, match="resourceVersion"):
        apply_patch(mesh.api.objects[POLICY], patch)


def test_the_undo_keeps_what_is_not_stored(mesh):
    api = mesh.passes()
    api.patch(DNS, {"metadata": {"annotations": {"checksum/a": "1", "note": "x"}}})
    assert apply_patch(api.objects[DNS], patch_of(undo(mesh)))["metadata"]["annotations"] == {"checksum/a": "1"}


def test_the_undo_keeps_the_present_addresses_of_pods(mesh):
    allow(mesh.api, "192.168.99.1/32", "10.0.0.0/8")
    allow(mesh.passes(), "10.0.0.0/9", "192.168.99.2/32")
    restored = apply_patch(mesh.api.objects["NetworkPolicy us-east-1/members"], patch_of(undo(mesh)))
    assert [peer["ipBlock"]["cidr"] for peer in restored["spec"]["ingress"][0]["from"]] == [
        "10.0.0.0/8",
        "192.168.99.2/32",
    ]


def test_a_patch_that_is_too_long_for_an_argument_is_input(mesh):
    mesh.api.patch("IPPool local", {"spec": {"nets": NETS}})
    mesh.passes().patch("IPPool local", {"spec": {"nets": None}})
    found = undo(mesh)
    assert found.commands[0].arguments[-1] == "--patch-file=/dev/stdin"
    assert apply_patch(mesh.api.objects["IPPool local"], patch_of(found))["spec"]["nets"] == NETS


def test_the_readers_of_a_config_map_are_restarted(mesh):
    mesh.passes().patch(COREFILE, {"data": {"Corefile": ""}})
    assert words(undo(mesh)) == [
        "patch configmaps/coredns --type=json",
        "rollout restart deployments.apps/coredns",
        "rollout status deployments.apps/coredns",
    ]
    assert undo(mesh).note == "It restarts the pods of coredns."


def test_a_created_object_is_deleted_if_it_is_still_the_same(mesh):
    mesh.passes().create("IPPool new", {"spec": {"cidr": "10.9.0.0/16"}})
    guard, delete = undo(mesh).commands
    metadata = mesh.api.objects["IPPool new"]["metadata"]
    assert isinstance(guard, Precondition)
    assert guard.output == f"{metadata['uid']} {metadata['resourceVersion']}"
    assert delete.arguments == ("delete", "ippools.crd.projectcalico.org/new")


@pytest.mark.parametrize("title", [DNS, POLICY, COREFILE, COREDNS])
def test_a_deleted_object_is_created_again(mesh, title):
    item = mesh.passes().objects.pop(title)
    command = undo(mesh).commands[0]
    manifest = yaml.safe_load(command.stdin)
    assert command.arguments == ("create", "-f", "-")
    assert manifest.pop("metadata").items() <= item["metadata"].items()
    assert manifest == {key: part for key, part in item.items() if key not in ("metadata", "status")}


@pytest.mark.parametrize(
    "content",
    [{"data": {"PGPASSWORD": "x"}}, {"data": {"ca": "-----BEGIN CERTIFICATE-----"}}, {"binaryData": {"a": "YQ=="}}],
)
def test_an_object_that_is_stored_in_part_is_not_created_again(mesh, content):
    mesh.api.patch(COREFILE, content)
    del mesh.passes().objects[COREFILE]
    assert has_credential(undo(mesh).commands[0])


def test_a_recreated_object_may_have_immutable_fields(mesh):
    mesh.passes().create(DNS, PORT_60)
    assert "deleted and created again" in undo(mesh).note


@pytest.mark.parametrize(
    ("metadata", "manager", "owner"),
    [
        ({"annotations": {"meta.helm.sh/release-name": "dns"}}, "helm", "the Helm release dns"),
        ({"annotations": {"argocd.argoproj.io/tracking-id": "dns"}}, "kubectl", "Argo CD"),
        ({"labels": {"team": "dns"}}, "kustomize-controller", "Flux"),
    ],
)
def test_the_owner_is_named(mesh, metadata, manager, owner):
    mesh.api.patch(DNS, {"metadata": metadata}, manager)
    mesh.passes().patch(DNS, PORT_60)
    assert words(undo(mesh)) == ["patch services/kube-dns --type=json"]
    assert undo(mesh).note == f"It belongs to {owner}: undo the change there too, or it will return."


def test_an_operator_s_object_is_undone_at_its_source(mesh):
    owner = {"kind": "Installation", "name": "default", "controller": True}
    mesh.api.patch("DaemonSet calico-system/calico-node", {"metadata": {"ownerReferences": [owner]}}, "operator")
    mesh.passes().patch("DaemonSet calico-system/calico-node", {"spec": {"minReadySeconds": 1}}, "operator")
    assert (words(undo(mesh)), "Installation default" in undo(mesh).note) == ([], True)


@pytest.mark.parametrize(("manager", "is_derived"), [("operator", True), ("kubectl-edit", False)])
def test_a_pool_of_calico_s_operator_is_undone_where_it_was_edited(mesh, manager, is_derived):
    pool = next(name for name in mesh.api.objects if name.startswith("IPPool"))
    mesh.api.patch(pool, {"metadata": {"labels": {"app.kubernetes.io/managed-by": "tigera-operator"}}}, "operator")
    mesh.passes().patch(pool, {"spec": {"nodeSelector": "has(rack)"}}, manager)
    assert (not undo(mesh).commands, "Installation default" in undo(mesh).note) == (is_derived, is_derived)


@pytest.mark.parametrize("policy", ["OrderedReady", "Parallel"])
def test_a_stateful_set_that_waits_for_its_broken_pod_is_pointed_out(mesh, policy):
    (name,) = (name for name in mesh.api.objects if name.startswith("StatefulSet"))
    mesh.api.patch(name, {"spec": {"podManagementPolicy": policy}})
    mesh.passes().patch(name, {"spec": {"template": {"spec": {"hostname": "other"}}}})
    assert ("Delete a pod that is not Ready" in undo(mesh).note) is (policy == "OrderedReady")
