"""The database's certificates and its policy, left out or mistyped in one region.

The lab's database has neither a join list nor `cockroach init`; tests/cases/test_database_steps.py has those.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from meshproof.analysis.formation.certificate_names import planned_sans
from meshproof.analysis.formation.members import database_of
from meshproof.lab.admin import LabAdmin
from meshproof.lab.topology import LabTopology
from meshproof.model.layer import Layer
from meshproof.model.setup import SetupStep
from tests.trials.faults import discover_faults, tls
from tests.trials.faults.model import Delete, Fault
from tests.trials.faults.steps.database import IssuedCertificate
from tests.trials.faults.steps.database_client import pod_path
from tests.trials.faults.steps.objects import RestartPod
from tests.trials.faults.steps.untrusted_ca import untrusted_certificate


@dataclass(frozen=True)
class RestartPodAfterwards:
    """A fault step that does nothing when applied, and deletes a pod when healed.

    It is for faults that break a volume mount, which the kubelet would otherwise take minutes to retry.
    """

    region: str
    path: str

    def apply(self, admin: LabAdmin) -> None:
        """Do nothing: this step acts only in `heal`."""

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the pod."""
        admin.delete(self.region, self.path)


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults in the set-up of the database's certificates and policy."""
    yield _missing_secret(lab)
    yield from _wrong_certificates(lab)
    yield _missing_policy(lab)


def _missing_secret(lab: LabTopology) -> Fault:
    plan, region = database_of(lab.plan), lab.regions[-1].name
    namespace, pod = plan.namespace(region), pod_path(plan, region)

    def cannot_mount(admin: LabAdmin) -> bool:
        uid = (admin.get(region, pod) or {}).get("metadata", {}).get("uid")
        events = (admin.get(region, f"/api/v1/namespaces/{namespace}/events") or {})["items"]
        return any(
            (event["involvedObject"].get("uid"), event.get("reason")) == (uid, "FailedMount") for event in events
        )

    return Fault(
        name="setup-certificates",
        summary=f"{region} has no Secret {plan.node_secret}, so its database pod cannot start",
        layer=Layer.AVAILABILITY,
        requirement="DB-FORM-004",
        steps=(
            RestartPodAfterwards(region, pod),
            Delete(region, f"/api/v1/namespaces/{namespace}/secrets/{plan.node_secret}"),
            RestartPod(region, pod),
        ),
        confirm=cannot_mount,
        database=True,
        left_out=SetupStep.CERTIFICATES,
        names=(f"Create the Secret {namespace}/{plan.node_secret} in {region}",),
    )


def _wrong_certificates(lab: LabTopology) -> Iterator[Fault]:
    region = lab.regions[1]
    known = next(fault for fault in tls.faults(lab) if fault.name == "tls-advertised-name-missing")
    wrong_names = replace(
        known,
        name="setup-certificate-names",
        left_out=SetupStep.CERTIFICATES,
        names=(region.name, "Compare the certificate's names"),
    )
    yield wrong_names
    names = planned_sans(lab.plan, region.name)
    yield replace(
        wrong_names,
        name="setup-certificate-ca",
        summary=f"the database in {region.name} serves a certificate from another CA",
        requirement="SEC-TLS-003",
        steps=tls.serve_certificate(region, lambda _admin: IssuedCertificate(*untrusted_certificate(names))),
        names=("another CA", f"Issue the node certificate of {region.name}"),
    )


def _missing_policy(lab: LabTopology) -> Fault:
    known = discover_faults("tests.trials.faults.policy", lab)
    fault = next(fault for fault in known if fault.name.startswith("policy-missing-in-"))
    names = (f"In {lab.regions[2].name}, apply .* policy that selects the database pods",)
    return replace(fault, name="setup-policy", database=True, left_out=SetupStep.POLICY, names=names)
