"""The clouds that can be asked what they say of their networks."""

from __future__ import annotations

from collections.abc import Sequence

from analysis.core.plan import RegionPlan
from analysis.facts import Networks
from provision.cloud.tags import ENVIRONMENT_TAG

ANSWERING = ("aws", "azure")
"""Their names in the environment file."""


def ask_cloud(cloud: str, regions: Sequence[RegionPlan], *, subscription: str = "", provisioned: str = "") -> Networks:
    """What the cloud says of the regions' networks now.

    Args:
        cloud: one of `ANSWERING`.
        regions: the plan's.
        subscription: on Azure; by default that of `az account show`.
        provisioned: the environment's name if we created it. Other networks with the same CIDRs are then ignored.

    Raises:
        ProvisionError: it cannot be asked, or knows none of these networks.
    """
    if cloud == "azure":
        from provision.cloud import azure, azure_facts

        lists = azure.ask_azure(subscription)
        if provisioned:
            lists["vnet"] = [v for v in lists["vnet"] if (v.get("tags") or {}).get(ENVIRONMENT_TAG) == provisioned]
        return azure_facts.networks_of(regions, lists)
    from provision.cloud import aws, aws_facts, ec2

    answers = aws.ask_aws([region.name for region in regions])
    for lists in answers.values() if provisioned else ():
        lists["Vpcs"] = [vpc for vpc in lists["Vpcs"] if ec2.tags_of(vpc).get(ENVIRONMENT_TAG) == provisioned]
    return aws_facts.networks_of(regions, answers)
