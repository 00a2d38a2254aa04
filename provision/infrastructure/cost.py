"""A rough cost estimate from approximate US East on-demand Linux prices, in USD. No pricing API is called."""

from datetime import timedelta

from meshproof.provision.environment.sections.provider import CloudSettings
from meshproof.provision.errors import ProvisionError
from meshproof.provision.infrastructure import GIB

_SIZES = {2: "large", 4: "xlarge", 8: "2xlarge", 16: "4xlarge"}
_FAMILIES = ("m5.{size}", "m6i.{size}", "Standard_D{vcpus}s_v3", "Standard_D{vcpus}s_v5")
VCPU_HOUR = 0.048
MACHINE_HOUR = {
    family.format(size=size, vcpus=vcpus): VCPU_HOUR * vcpus for family in _FAMILIES for vcpus, size in _SIZES.items()
}
PUBLIC_IP_HOUR = 0.005
DISK_GIB_MONTH = {"aws": 0.08, "azure": 0.15}
HOURS_PER_MONTH = 730


def hourly_cost(settings: CloudSettings, machines: int) -> float | None:
    """Return USD per hour for machines, disks and public IPs; None if the machine type's price is unknown."""
    price = settings.machine_price or MACHINE_HOUR.get(settings.machine_type)
    if price is None:
        return None
    return machines * (price + PUBLIC_IP_HOUR + settings.disk / GIB * DISK_GIB_MONTH[settings.kind] / HOURS_PER_MONTH)


def describe_cost(settings: CloudSettings, machines: int) -> str:
    """Return one line with the estimated cost of the machines in USD, per hour and for the whole TTL."""
    hourly, hours = hourly_cost(settings, machines), settings.ttl / timedelta(hours=1)
    if hourly is None:
        return f"unknown; set provider.machine_price to the hourly price of {settings.machine_type}"
    return f"about ${hourly:.2f} an hour, ${hourly * hours:.2f} for the TTL of {hours:g} h, without data transfer"


def require_budget(settings: CloudSettings, machines: int) -> None:
    """Raise `ProvisionError` if `max_cost` is set, and the cost for the whole TTL is higher or unknown."""
    hourly = hourly_cost(settings, machines)
    if settings.max_cost and (hourly is None or hourly * (settings.ttl / timedelta(hours=1)) > settings.max_cost):
        raise ProvisionError(
            "the estimated cost is not within provider.max_cost; nothing was created",
            expected=f"at most ${settings.max_cost:.2f}",
            observed=describe_cost(settings, machines),
            remedy="raise provider.max_cost, or lower provider.ttl",
        )
