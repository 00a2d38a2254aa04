"""Query AWS or Azure for the VPC facts of the planned regions."""

from collections.abc import Sequence

from meshproof.model.facts import CloudNetworks
from meshproof.model.plan import RegionPlan
from meshproof.provision.cloud.tags import ENVIRONMENT_TAG
lazy from meshproof.provision.cloud import aws, aws_facts, azure, azure_facts, ec2

SUPPORTED_CLOUDS = ("aws", "azure")


def query_cloud(
    cloud: str, regions: Sequence[RegionPlan], *, subscription: str = "", provisioned: str = ""
) -> CloudNetworks:
    """Return the current VPC facts from the cloud API.

    Args:
        cloud: one of `SUPPORTED_CLOUDS`.
        regions: the planned regions.
        subscription: the Azure subscription; by default the one that `az account show` prints.
        provisioned: the environment's name if meshproof created it. Other VPCs with the same CIDRs are then ignored.

    Raises:
        ProvisionError: the query failed, or no VPC matches a region.
    """
    if cloud == "azure":
        lists = azure.query_azure(subscription)
        if provisioned:
            lists["vnet"] = [v for v in lists["vnet"] if (v.get("tags") or {}).get(ENVIRONMENT_TAG) == provisioned]
        lists["route-table"] = azure.route_tables(azure_facts.planned_vnets(regions, lists["vnet"]))
        return azure_facts.parse_networks(regions, lists)

    responses = aws.query_aws([region.name for region in regions])
    for lists in responses.values() if provisioned else ():
        lists["Vpcs"] = [vpc for vpc in lists["Vpcs"] if ec2.tags_of(vpc).get(ENVIRONMENT_TAG) == provisioned]
    return aws_facts.parse_networks(regions, responses)
