"""The environment file's `provider` section: attach, lab, aws, azure or ssh."""

from __future__ import annotations

from datetime import timedelta
from typing import Annotated, Literal, get_args

from pydantic import Field, StrictBool

from meshproof.provision.cluster_spec import ClusterSpec, Distribution
from meshproof.provision.environment.sections.section import Section
from meshproof.provision.environment.values import (
    Address,
    AwsAccount,
    AzureSubscription,
    DnsLabel,
    DnsName,
    Duration,
    HostName,
    IntRange,
    KubernetesVersion,
    Memory,
    Word,
)
from meshproof.provision.lab_options import PolicyPeers


class AttachSettings(Section):
    """Use existing clusters."""

    kind: Literal["attach"] = Field(default="attach", description="attach: use existing clusters")


class LabSettings(Section):
    """Run VPC routers and kubeadm clusters in Linux namespaces on this machine."""

    kind: Literal["lab"] = Field(description="lab: the lab on this machine")
    name: DnsLabel | None = Field(
        default=None, description="the running lab to use; by default the run starts its own", examples=["demo"]
    )
    pods: Annotated[int, IntRange(0, 50)] = Field(
        default=1, description="sample workload pods on each node of a new lab"
    )
    database: StrictBool = Field(
        default=False,
        description="whether a new lab always starts its database; otherwise only if a check needs it",
    )
    policy_peers: PolicyPeers = Field(
        default=PolicyPeers.FEDERATION,
        description="how Calico policy selects remote pods: federation or network-sets",
    )


class ProvisionedSettings(Section):
    """Common settings of the providers that install Kubernetes."""

    kind: str
    distribution: Distribution = Field(default=Distribution.KUBEADM, description="kubeadm or k3s")
    kubernetes_version: KubernetesVersion = Field(default=ClusterSpec.version, description="the version to install")
    ssh_timeout: Duration = Field(default=timedelta(minutes=3), description="how long to wait for the first login")


class CloudSettings(ProvisionedSettings):
    """Common settings of the providers that create machines."""

    machine_type: Word
    disk: Memory = Field(default=128 * 2**30, description="size of each node's disk, which also holds local volumes")
    boot_timeout: Duration = Field(default=timedelta(minutes=10), description="how long to wait for the host keys")
    ttl: Duration = Field(default=timedelta(hours=4), description="after this time, `reap` deletes the environment")
    max_cost: Annotated[float, Field(gt=0, strict=True)] | None = Field(
        default=None, description="create nothing if the estimate for the whole TTL is higher, in USD"
    )
    machine_price: Annotated[float, Field(gt=0, strict=True)] | None = Field(
        default=None, description="USD per machine and hour, in place of the built-in estimate"
    )


class AwsSettings(CloudSettings):
    """Create VPCs and EC2 instances, and install Kubernetes on them."""

    kind: Literal["aws"] = Field(description="aws: create the environment on AWS")
    account: AwsAccount = Field(description="the account that the credentials must belong to, 12 digits in quotes")
    machine_type: Word = Field(default="m6i.xlarge", description="an x86-64 Nitro instance type")
    zones: dict[str, Word] = Field(
        default_factory=dict, description="availability zone by region; by default the first with the instance type"
    )
    images: dict[str, Word] = Field(
        default_factory=dict, description="Ubuntu AMI by region; by default Canonical's newest 24.04"
    )


class AzureSettings(CloudSettings):
    """Create VNets and VMs, and install Kubernetes on them."""

    kind: Literal["azure"] = Field(description="azure: create the environment on Azure")
    subscription: AzureSubscription = Field(description="the subscription's ID, as `az account list` shows it")
    machine_type: Word = Field(default="Standard_D4s_v5", description="an x86-64 VM size with premium storage")
    distribution: Distribution = Field(default=Distribution.K3S, description="kubeadm or k3s")


class SshHost(Section):
    """An existing Debian or Ubuntu machine."""

    region: DnsLabel = Field(description="the region that it belongs to", examples=["us-east-1"])
    name: DnsName = Field(description="its Kubernetes node name", examples=["node-1"])
    private_address: Address = Field(description="its address in the region's node_cidr", examples=["10.0.1.10"])
    address: HostName | None = Field(
        default=None, description="where this machine reaches SSH and the API server; by default private_address"
    )


class SshSettings(ProvisionedSettings):
    """Install Kubernetes on existing machines, with the login of the `ssh` section."""

    kind: Literal["ssh"] = Field(description="ssh: install Kubernetes on the listed machines")
    hosts: tuple[SshHost, ...] = Field(description="the machines; the first of each region is its control plane")


_AnySettings = AttachSettings | LabSettings | AwsSettings | AzureSettings | SshSettings
ProviderSettings = Annotated[_AnySettings, Field(discriminator="kind")]
PROVIDER_KINDS = tuple(get_args(model.model_fields["kind"].annotation)[0] for model in get_args(_AnySettings))
