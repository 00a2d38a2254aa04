"""Each CNI has its own constants, and no code gives a CNI those of another by default."""

import ast
from dataclasses import MISSING, fields

import pytest

from meshproof.model.cni import MESHES, Cni
from tests.paths import ROOT

SOURCES = ("fixtures", "meshproof", "probes", "provision", "suites")
ALL = set(Cni.__members__)


@pytest.mark.parametrize("cni", Cni)
def test_every_cni_has_its_own_record_without_defaults(cni):
    assert cni.value.startswith(cni.traits.name)
    assert all(field.default is field.default_factory is MISSING for field in fields(cni.traits))


@pytest.mark.parametrize("mesh", MESHES, ids=lambda mesh: mesh.name)
def test_agent_and_control_plane_are_among_the_workloads(mesh):
    assert (mesh.workloads[mesh.agent], mesh.workloads[mesh.control_plane]) == ("DaemonSet", "Deployment")


def test_native_routing_has_no_constants_of_a_mesh():
    assert not Cni.NATIVE.has_mesh
    with pytest.raises(LookupError, match="native has no agents"):
        _ = Cni.NATIVE.mesh


def members(*nodes):
    parts = (part for node in nodes if node for part in ast.walk(node) if isinstance(part, ast.Attribute))
    return {part.attr for part in parts if getattr(part.value, "id", "") == "Cni"} & ALL


def chooses_for_unnamed_cnis(node):
    match node:
        case ast.IfExp(test=ast.Compare() as test) | ast.If(test=ast.Compare() as test, orelse=[_, *_]):
            continues = isinstance(node, ast.If) and isinstance(node.orelse[0], ast.If) and len(node.orelse) == 1
            return not continues and bool(members(test) - {"NATIVE"})
        case ast.Dict(keys=keys):
            return bool(members(*keys))
        case ast.Match(cases=cases):
            return set() < members(*(case.pattern for case in cases)) < ALL
    return False


def offending_lines(source):
    return [node.lineno for node in ast.walk(ast.parse(source)) if chooses_for_unnamed_cnis(node)]


@pytest.mark.parametrize(
    "source",
    [
        "port = 1 if plan.cni is Cni.CALICO_BGP else 2",
        "if cni is not Cni.CILIUM_CLUSTERMESH: port = 1\nelse: port = 2",
        "PORTS = {Cni.CALICO_BGP: 1, Cni.CILIUM_CLUSTERMESH: 2}",
        "match cni:\n case Cni.CALICO_BGP: port = 1\n case _: port = 2",
    ],
)
def test_a_choice_for_unnamed_cnis_is_recognized(source):
    assert offending_lines(source) == [1]


@pytest.mark.slow
def test_no_code_chooses_for_a_cni_that_it_does_not_name():
    """Put a constant into `CniTraits`. For a difference in behaviour, write a `match` that names every CNI."""
    # rglob follows no links, so it does not reach the lab through meshproof/.
    sources = {path: path.read_text() for folder in SOURCES for path in (ROOT / folder).rglob("*.py")}
    found = {str(path.relative_to(ROOT)): offending_lines(text) for path, text in sources.items() if "Cni." in text}
    assert found
    assert {path: lines for path, lines in found.items() if lines} == {}
