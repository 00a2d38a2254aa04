"""The environment file's `policy` section: roles and the flows allowed between them."""

from __future__ import annotations

from ipaddress import IPv4Network
from typing import Annotated, Any, Self

from pydantic import BeforeValidator, Field, StrictBool

from meshproof.model.plan import DATABASE, AllowedFlow, ExternalFlow, PolicyPlan, PolicyRole
from meshproof.provision.environment.sections.section import Section
from meshproof.provision.environment.values import (
    Cidrs,
    DnsLabel,
    DnsLabels,
    DnsName,
    DnsPatterns,
    LabelKey,
    Ports,
    Selector,
    Word,
    parse_selector,
)


class RoleSettings(Section):
    """Either the pods that meet every given condition, or hosts outside the clusters."""

    label: Selector | None = Field(default=None, description="a label of the pods", examples=["app=prometheus"])
    namespace: DnsLabels = Field(
        default=(), description="the pods' namespace, or a list; by default any", examples=["monitoring"]
    )
    service_account: DnsName | None = Field(default=None, description="the pods' ServiceAccount; by default any")
    cidr: Cidrs | None = Field(
        default=None, description="the CIDR of external hosts, or a list", examples=["203.0.113.0/24"]
    )
    dns_name: DnsPatterns = Field(
        default=(), description="the DNS name of external hosts, or a list", examples=["*.s3.example.net"]
    )

    @property
    def external(self) -> bool:
        """Whether the role consists of hosts outside the clusters."""
        return bool(self.cidr or self.dns_name)

    def pods(self, name: str) -> PolicyRole:
        """Convert a role that is not external to its plan."""
        key, _, value = (self.label or "").partition("=")
        return PolicyRole(name, key, value, self.namespace, self.service_account or "")


def _expand_label(value: Any) -> Any:
    """Accept a label in place of a mapping that has only that key."""
    return value if isinstance(value, dict | RoleSettings) else {"label": parse_selector(value)}


Role = Annotated[RoleSettings, BeforeValidator(_expand_label, json_schema_input_type=str | RoleSettings)]


class PolicyFlow(Section):
    """Traffic that the policy must allow. Unlisted traffic between roles must be denied."""

    source: Word = Field(alias="from", description="the role that opens the connection", examples=["client"])
    target: Word = Field(
        alias="to",
        description="the role that accepts the connection or, from database, an IPv4 CIDR",
        examples=["database"],
    )
    ports: Ports = Field(description="TCP ports", examples=[[26257, 8080]])
    regions: tuple[str, ...] = Field(
        default=(), description="the destination regions; by default all", examples=[["us-east-1"]]
    )
    same_region: StrictBool = Field(default=False, description="whether both pods must be in the same region")

    @property
    def cidr(self) -> IPv4Network | None:
        """The destination, if it is a CIDR."""
        try:
            return IPv4Network(self.target) if "/" in self.target else None
        except ValueError:
            return None


class PolicyIntent(Section):
    """The intended effect of the network policy, independent of its implementation."""

    roles: dict[str, Role] = Field(
        default_factory=dict,
        description="each role's pod label, or a mapping that describes its pods or external hosts",
        examples=[{"database": "app=cockroachdb", "client": "app=cockroachdb-client"}],
    )
    allow: tuple[PolicyFlow, ...] = Field(default=(), description="the allowed flows")
    region_label: LabelKey = Field(
        default="geography", description="the key of the region label on database pods; empty for none"
    )
    namespace: DnsLabel | None = Field(
        default=None,
        description="the namespace of the test pods that carry the roles' labels; by default probes.namespace",
    )

    def plan(self) -> PolicyPlan:
        """Convert to a plan."""
        external = {flow: self._external(flow) for flow in self.allow}
        return PolicyPlan(
            roles=tuple(role.pods(name) for name, role in self.roles.items() if not role.external),
            allow=tuple(
                AllowedFlow(flow.source, flow.target, flow.ports, flow.regions, flow.same_region)
                for flow in self.allow
                if not external[flow]
            ),
            region_label=self.region_label,
            namespace=self.namespace or "",
            external=tuple(filter(None, external.values())),
        )

    def _external(self, flow: PolicyFlow) -> ExternalFlow | None:
        for name in (flow.source, flow.target):
            if (role := self.roles.get(name)) and role.external:
                return ExternalFlow(role.cidr or (), flow.ports, role.dns_name, name == flow.source, name)
        return ExternalFlow((flow.cidr,), flow.ports) if flow.cidr else None

    @classmethod
    def from_plan(cls, plan: PolicyPlan) -> Self:
        """Build the section for a plan."""
        roles = {
            role.name: RoleSettings(
                label=f"{role.key}={role.value}" if role.key else None,
                namespace=role.namespaces,
                service_account=role.service_account or None,
            )
            for role in plan.roles
        }
        flows = list(plan.allow)
        for each in plan.external:
            peer = each.role or str(each.cidrs[0])
            flows.append(
                AllowedFlow(peer, DATABASE, each.ports) if each.ingress else AllowedFlow(DATABASE, peer, each.ports)
            )
            if each.role:
                roles[peer] = RoleSettings(cidr=each.cidrs or None, dns_name=each.dns_names)
        return cls(
            roles=roles,
            allow=tuple(
                PolicyFlow.model_validate(
                    {
                        "from": flow.source,
                        "to": flow.target,
                        "ports": flow.ports,
                        "regions": flow.regions,
                        "same_region": flow.same_region,
                    }
                )
                for flow in flows
            ),
            region_label=plan.region_label,
            namespace=plan.namespace or None,
        )
