"""The environment file's `flows` section: connections that must be open or closed."""

import re
from dataclasses import dataclass
from typing import Literal

from meshproof.model.section import Section, setting
from meshproof.model.values import DnsLabel, Duration, Flag, Port, Word

_LABEL = r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?"
_OCTET = r"(25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)"
_END = re.compile(
    rf"((?P<role>[\w-]+)|namespace/(?P<namespace>{_LABEL})|service/(?P<service>{_LABEL}/{_LABEL}))(@(?P<region>.+))?"
    rf"|(?P<address>({_OCTET}\.){{3}}{_OCTET})|(?P<host>(?!.{{255}})({_LABEL}\.)+(?!\d+\.?$){_LABEL}\.?)"
)


@dataclass(frozen=True)
class FlowEnd:
    """The source or target of a declared flow, parsed from its `from` or `to` value.

    One field is set, and optionally `region` too. All fields are empty if the value is invalid.

    Attributes:
        role: the name of a role or, for a source, possibly of a region.
        service: NAMESPACE/NAME.
        host: a DNS name.
    """

    role: str = ""
    namespace: str = ""
    service: str = ""
    host: str = ""
    address: str = ""
    region: str = ""

    @classmethod
    def parse(cls, text: str) -> FlowEnd:
        """Parse the `from` or `to` value of a declared flow. All fields are empty if the text is invalid."""
        match = _END.fullmatch(text)
        return cls(**match.groupdict("")) if match else cls()


class DeclaredFlow(Section):
    """A connection that must be open or closed. @REGION limits a role, namespace or Service to one region."""

    name: DnsLabel = setting("the flow's name in reports and waivers", example="web-to-api")
    source: Word = setting("ROLE, namespace/NAME or REGION", name="from", example="web")
    target: Word = setting("ROLE, service/NAMESPACE/NAME, a DNS name or an IPv4 address", name="to", example="api")
    port: Port = setting("the destination port", example=443)
    protocol: Literal["tcp", "udp"] = setting("the transport protocol", default="tcp")
    expect: Literal["open", "closed"] = setting("whether connections must succeed or fail", default="open")
    same_region: Flag = setting("whether only the target role's pods in the source's region count", default=False)
    latency: Duration | None = setting("the longest round-trip time of an open flow", default=None, example="20ms")

    @property
    def closed(self) -> bool:
        """Whether the connection must fail."""
        return self.expect == "closed"
