"""The whole environment file: the plan, and how to reach or create the clusters. `checks` validates across keys."""

from dataclasses import fields, replace
from pathlib import Path
from typing import Annotated, Any, Literal, Self, get_args

import yaml
from pydantic import PlainSerializer, ValidatorFunctionWrapHandler, WrapValidator

from meshproof.kube.config import default_kubeconfig
from meshproof.model.plan import Budgets, Cloud, OutageSettings, Plan, RegionPlan, SharedComponent
from meshproof.model.section import adapter, keys, setting
from meshproof.model.tier import DECLARABLE, Tier
from meshproof.model.values import FilePath, Soak
from meshproof.provision.cluster_spec import Distribution
from meshproof.provision.environment.sections.access import Outside, Probes, Ssh
from meshproof.provision.environment.sections.addons import AddonSettings
from meshproof.provision.environment.sections.provider import (
    AttachSettings,
    AwsSettings,
    AzureSettings,
    ProviderSettings,
    ProvisionedSettings,
)
from meshproof.provision.errors import ProvisionError


def _read_budgets(written: Any, validate: ValidatorFunctionWrapHandler) -> Budgets:
    budgets: Budgets = validate(written)
    defaults = (key for key in keys(Budgets) if key in written and getattr(budgets, key) == getattr(Budgets, key))
    return replace(budgets, written_defaults=tuple(defaults))


def _write_budgets(budgets: Budgets) -> Any:
    return adapter(Budgets).dump_python(budgets, mode="json", include=set(filter(budgets.declares, keys(Budgets))))


class Environment(Plan, kw_only=True):
    """The top level of an environment file."""

    budgets: Annotated[Budgets, WrapValidator(_read_budgets), PlainSerializer(_write_budgets)] = setting(
        "latency, throughput and recovery limits", default=Budgets()
    )
    provider: ProviderSettings = setting(
        "how the clusters are provisioned; by default they exist already", default=AttachSettings()
    )
    kubeconfig: FilePath | None = setting(
        "the kubeconfig for regions without their own; by default $KUBECONFIG, then ~/.kube/config", default=None
    )
    tier: Literal["read-only", "probes", "node-access", "secrets"] | None = setting(
        "what a run may do in attached clusters; by default probes, or node-access if the section probes needs it",
        default=None,
    )
    outside: Outside | None = setting("an unauthorized external host to probe from", default=None)
    ssh: Ssh | None = setting("SSH access to the nodes", default=None)
    probes: Probes = setting("the probe pods", default=Probes())
    addons: AddonSettings = setting("what provisioning installs in the clusters", default=AddonSettings())

    def __post_init__(self) -> None:
        """Apply the plan's defaults, and default `embedded_etcd` to true if the provider installs k3s."""
        super().__post_init__()
        if isinstance(self.provider, ProvisionedSettings) and self.embedded_etcd is None:
            self._fill(embedded_etcd=self.provider.distribution is Distribution.K3S)

    @classmethod
    def from_plan(cls, plan: Plan, **access: Any) -> Self:
        """Return an Environment with the fields of `plan`. `access` gives the other fields, such as `provider`."""
        return cls(**{field.name: getattr(plan, field.name) for field in fields(Plan)}, **access)

    def plan(self) -> Plan:
        """Return the plan, without the local paths, contexts and accounts that a recording must not hold."""
        return replace(
            Plan(**{field.name: getattr(self, field.name) for field in fields(Plan)}),
            regions=tuple(map(self._region_plan, self.regions)),
            underlay=replace(self.underlay, cloud_facts=None),
            database=self.database and replace(self.database, access=None),
            outages=OutageSettings(hold=self.outages.hold),
        )

    def _region_plan(self, region: RegionPlan) -> RegionPlan:
        if not isinstance(self.provider, AttachSettings):  # it creates exactly that many nodes
            region = replace(region, max_node_count=region.max_node_count or region.node_count)
        return replace(region, context=None, kubeconfig=None)

    def _cloud(self, default: Cloud = "other") -> Cloud:
        return super()._cloud(self.provider.kind if isinstance(self.provider, AwsSettings | AzureSettings) else default)

    @property
    def access_tier(self) -> Tier:
        """The level of access to the clusters that a run may use: `tier` if set, otherwise the provider's default.

        For provider attach, the default is "probes", or "node-access" if a `probes` setting needs that. For the other
        providers it is "secrets".
        """
        if self.tier:
            return DECLARABLE[self.tier]
        if not isinstance(self.provider, AttachSettings):
            return Tier.SECRETS
        return Tier.NODE_ACCESS if self.probes.node_access_keys else Tier.PROBES

    @property
    def outage_timer(self) -> bool:
        """Whether a timer Job in the cluster ends an outage even if the runner is lost.

        The value is `outages.timer`, by default true except in a lab, which is discarded rather than repaired.
        """
        return self.provider.kind != "lab" if self.outages.timer is None else self.outages.timer

    @property
    def shared_disruption(self) -> tuple[SharedComponent, ...]:
        """The shared components that a run may disrupt: `outages.shared`; by default none when attached, else all."""
        if self.outages.shared is not None:
            return self.outages.shared
        return () if isinstance(self.provider, AttachSettings) else get_args(SharedComponent)

    def with_soak(self, text: str) -> Environment:
        """Return a copy whose `soak` is the duration `text`, such as "90s". Raises ProvisionError if it is invalid."""
        try:
            return replace(self, soak=adapter(Soak).validate_python(text))
        except ValueError:
            raise ProvisionError(f"--soak {text}: expected a duration of at most 45m, like 90s or 10m") from None

    def kubeconfig_of(self, region: RegionPlan) -> Path:
        """Return the region's kubeconfig. A value from `$KUBECONFIG` may be a list of files."""
        return region.kubeconfig or self.kubeconfig or Path(default_kubeconfig())

    @staticmethod
    def context_of(region: RegionPlan) -> str:
        """Return the region's kubeconfig context."""
        return region.context or region.name

    def to_yaml(self) -> str:
        """Serialize to an environment file, omitting default values."""
        return yaml.safe_dump(self.dump(), sort_keys=False, default_flow_style=None, width=120)
