"""Read the variables of a database container's join list from its ConfigMaps. Secrets are never read."""

from collections.abc import Iterable, Mapping
from http import HTTPStatus

from meshproof.analysis.parsers.cockroach import join_references, join_variables
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import command_of, database_container, list_database_pods, literal_environment
from meshproof.kube.errors import suppress_status
from meshproof.model.plan import DatabasePlan


def list_join_config_maps(cluster: Cluster, database: DatabasePlan) -> tuple[str, ...]:
    """Return the sorted names of the ConfigMaps that supply variables to the database's --join. Raises ApiError."""
    names: set[str] = set()
    for pod in list_database_pods(cluster, database):
        names |= _config_map_names(database_container(pod["spec"], database), database.namespace(cluster.region))
    return tuple(sorted(names))


def read_join_variables(cluster: Cluster, spec: KubeObject, database: DatabasePlan) -> tuple[tuple[str, str], ...]:
    """Return (name, value) of the variables in --join, as a database pod would get them now. Raises ApiError.

    A variable is left out if its ConfigMap is absent or may not be read.
    """
    container, namespace = database_container(spec, database), database.namespace(cluster.region)
    maps = {}
    for name in _config_map_names(container, namespace):
        with suppress_status(HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
            maps[name] = cluster.get(f"/api/v1/namespaces/{namespace}/configmaps/{name}").get("data") or {}
    variables = _imported(container.get("envFrom") or (), maps)
    variables += (_with_value(variable, maps) for variable in container.get("env") or ())
    return join_variables(command_of(container), literal_environment({"env": variables}, namespace))


def _config_map_names(container: KubeObject, namespace: str) -> set[str]:
    variables = {variable["name"]: variable for variable in container.get("env") or ()}
    imported = {source["configMapRef"]["name"] for source in container.get("envFrom") or () if "configMapRef" in source}
    names: set[str] = set()
    for name in join_references(command_of(container), literal_environment(container, namespace)):
        if name not in variables:
            names |= imported
        elif reference := _key_reference(variables[name]):
            names.add(reference["name"])
    return names


def _key_reference(variable: KubeObject) -> KubeObject:
    return (variable.get("valueFrom") or {}).get("configMapKeyRef") or {}


def _with_value(variable: KubeObject, maps: Mapping[str, Mapping[str, str]]) -> KubeObject:
    reference = _key_reference(variable)
    if reference and reference["key"] in maps.get(reference["name"], {}):
        return {"name": variable["name"], "value": maps[reference["name"]][reference["key"]]}
    return variable


def _imported(sources: Iterable[KubeObject], maps: Mapping[str, Mapping[str, str]]) -> list[KubeObject]:
    """Convert a container's `envFrom` sources to `env` items, using the data of the ConfigMaps in `maps`.

    A source that is not in `maps` could override earlier variables with its prefix, so these are left out.
    """
    variables: list[KubeObject] = []
    for source in sources:
        prefix = source.get("prefix", "")
        data = maps.get(source.get("configMapRef", {}).get("name"))
        if data is None:
            variables = [variable for variable in variables if not variable["name"].startswith(prefix)]
        else:
            variables += ({"name": prefix + key, "value": value} for key, value in data.items())
    return variables
