"""The environment file's `policy` section: pod roles and the flows allowed between them."""

from __future__ import annotations

from ipaddress import IPv4Network
from typing import Self

from pydantic import Field, StrictBool

from analysis.core.plan import DATABASE, AllowedFlow, ExternalFlow, PolicyPlan, PolicyRole
from provision.environment.sections.section import Section
from provision.environment.values import DnsLabel, LabelKey, Ports, Selector, Word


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

    roles: dict[str, Selector] = Field(
        default_factory=dict,
        description="the pod label of each role",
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
        return PolicyPlan(
            roles=tuple(PolicyRole(name, *label.split("=", 1)) for name, label in self.roles.items()),
            allow=tuple(
                AllowedFlow(flow.source, flow.target, flow.ports, flow.regions, flow.same_region)
                for flow in self.allow
                if not flow.cidr
            ),
            region_label=self.region_label,
            namespace=self.namespace or "",
            external=tuple(ExternalFlow(flow.cidr, flow.ports) for flow in self.allow if flow.cidr),
        )

    @classmethod
    def from_plan(cls, plan: PolicyPlan) -> Self:
        """Build the section for a plan."""
        return cls(
            roles={role.name: f"{role.key}={role.value}" for role in plan.roles},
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
                for flow in (
                    *plan.allow,
                    *(AllowedFlow(DATABASE, str(each.cidr), each.ports) for each in plan.external),
                )
            ),
            region_label=plan.region_label,
            namespace=plan.namespace or None,
        )
