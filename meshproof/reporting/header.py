"""The header that all reports share: what was verified, by whom and with which scope."""

from meshproof.model.fleet import ClusterIdentity
from meshproof.model.formatting import format_megabytes
from meshproof.reporting.model import Compliance, EnvironmentInfo, GateInfo


def header_fields(compliance: Compliance) -> dict[str, str]:
    """Return unescaped values by label, in display order."""
    run, environment = compliance.run, compliance.environment
    origin = f" (profile {environment.profile}, provider {environment.provider})" if environment.profile else ""
    fields = {
        "Run": run.id,
        "Time": f"{run.start.isoformat()} to {run.end.isoformat()}",
        "Run by": run.user,
        "Command": run.command,
        "meshproof": run.version + (f", commit {run.commit}" if run.commit else ""),
        "Environment": environment.name + origin,
        **{f"Cluster {cluster.region}": _cluster(cluster) for cluster in environment.clusters},
        "Kubernetes": None if "kubernetes" in environment.stand_ins else environment.kubernetes,
        "CNI": environment.cni and _cni(environment),
        "Database": f"{environment.database or 'not queried'} {environment.database_version or ''}".strip(),
        **{f"Stand-in: {component}": substitute for component, substitute in environment.stand_ins.items()},
        "Probe traffic": format_megabytes(run.probe_bytes),
        "Retried API requests and execs": run.instrument_retries,
        "Gate": "MUST and SHOULD requirements" if compliance.gate.level == "all" else "MUST requirements",
        "Scope": _scope(compliance.gate),
        "Filters": " ".join(compliance.gate.filters),
        "Exit code": str(run.exit),
        "Left behind": "; ".join(run.left_behind),
    }
    return {label: str(value) for label, value in fields.items() if value}


def _cluster(cluster: ClusterIdentity) -> str:
    parts = {"": cluster.server, "UID ": cluster.uid, "Kubernetes ": cluster.version, "user ": cluster.user}
    return ", ".join(label + value for label, value in parts.items() if value) or "identity not recorded"


def _cni(environment: EnvironmentInfo) -> str:
    versions = sorted({version for versions in environment.cni_versions.values() for version in versions})
    return f"{environment.cni} {', '.join(versions)}".strip()


def _scope(gate: GateInfo) -> str:
    if gate.requested:
        return f"only {', '.join(gate.requested)}"
    changes = {"include": gate.scope.include, "exclude": gate.scope.exclude}
    return "; ".join(["default", *(f"{key} {', '.join(names)}" for key, names in changes.items() if names)])
