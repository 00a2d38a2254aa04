"""DNS forwarding, left out or mistyped in one region."""

from collections.abc import Iterator
from dataclasses import replace

from meshproof.lab.topology import LabTopology
from meshproof.model.setup import SetupStep
from tests.trials.faults import dns
from tests.trials.faults.model import Fault


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults in the set-up of DNS forwarding."""
    _, second, third = lab.regions
    known = {fault.name: fault for fault in dns.faults(lab)}
    zone = f"{third.name}.{dns.DOMAIN}"
    names = (rf"In {second.name}, forward {zone} to \d",)
    step = SetupStep.DNS_FORWARDING
    missing = replace(known["remote-zone-missing"], name="setup-dns", database=True, left_out=step, names=names)
    yield missing
    yield replace(
        missing,
        name="setup-dns-zone-mistyped",
        summary=f"{second.name} has misspelled the zone of {third.name}",
        steps=(dns.EditCorefile(second, lambda text: text.replace(f"{zone}:53", f"{third.name}x.{dns.DOMAIN}:53")),),
    )
    stale = known["stale-forward-address"]
    names = (rf"the DNS of {third.name} is at \d",)
    yield replace(stale, name="setup-dns-upstream-mistyped", database=True, left_out=step, names=names)
