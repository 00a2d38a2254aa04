"""Pydantic field types of the environment file (CIDRs, durations, ports, quantities), with actionable errors."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, timedelta
from ipaddress import AddressValueError, IPv4Address, IPv4Network, IPv6Network, NetmaskValueError
from pathlib import Path
from typing import Annotated, Any

from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    GetCoreSchemaHandler,
    PlainSerializer,
    ValidationInfo,
    WithJsonSchema,
)
from pydantic_core import PydanticCustomError, core_schema

from meshproof.kube.quantity import parse_bytes, parse_millicores, parse_quantity
from meshproof.model.cidr import find_overlaps
from meshproof.model.plan import REFLECTOR_LABEL

_DURATION_UNITS = {"ms": "milliseconds", "s": "seconds", "m": "minutes", "h": "hours", "d": "days"}
_DURATION = re.compile(r"^(\d+(\.\d+)?(ms|s|m|h|d))+$")
_DURATION_PART = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d)")
_DNS_LABEL = re.compile(r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$")
_CLUSTER_NAME = re.compile(r"^[a-z0-9]([-a-z0-9]{0,30}[a-z0-9])?$")
_DNS_NAME = re.compile(r"^[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?$")
_DNS_DOMAIN = re.compile(r"^{0}(\.{0})*$".format(_DNS_LABEL.pattern.strip("^$")))
_DNS_PATTERN = re.compile(r"^(\*\.)?({0}\.)*(?!\d+$){0}$".format(_DNS_LABEL.pattern.strip("^$")))
_LABEL_SELECTOR = re.compile(r"^([A-Za-z0-9][-A-Za-z0-9_./]*)=([-A-Za-z0-9_.]*)$")
_LABEL_KEY = re.compile(r"^([A-Za-z0-9][-A-Za-z0-9_./]*)?$")
_LABEL_NAME = r"[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?"
_PORT_RANGE = re.compile(r"^(\d{1,5})-(\d{1,5})$")
_USER = re.compile(r"^[a-z_][-a-z0-9_.]{0,31}$")
_HOST = r"[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?"
_HOST_PORT = re.compile(rf"^({_HOST}):(\d{{1,5}})$")
_FOLDER = re.compile(r"^(/[A-Za-z0-9._-]+)+$")
_JUMP = re.compile(rf"^([a-z_][-a-z0-9_.]*@)?{_HOST}(:\d{{1,5}})?$")
LAST_PORT = 65535
MIN_SOURCE_PREFIX = 8
"""The shortest prefix length that counts as restricting a source."""


def invalid_value(what: str, advice: str) -> PydanticCustomError:
    """Build a validation error; `what` and `advice` are those of `errors.Problem`."""
    # The texts may contain braces, so they are passed as context rather than as the template.
    return PydanticCustomError("invalid_value", "{what}", {"what": what, "advice": advice})


def _parse_cidr(value: Any) -> IPv4Network:
    if isinstance(value, IPv4Network):
        return value
    if not isinstance(value, str):
        raise invalid_value("is not a CIDR", "an IPv4 network in CIDR notation, like 10.0.0.0/16")
    if "/" not in value:
        raise invalid_value("has no prefix length", f"address/length, like {value}/16")
    try:
        network = IPv4Network(value, strict=False)
    except NetmaskValueError:
        raise invalid_value(
            "has an invalid prefix length", "a length from 0 to 32 after the slash, like 10.0.0.0/16"
        ) from None
    except (AddressValueError, ValueError):
        if ":" in value:
            raise invalid_value("is IPv6", "an IPv4 network; dual stack needs only regions[].ipv6_pod_cidr") from None
        raise invalid_value(
            "is not an IPv4 network", "four octets from 0 to 255 and a length, like 10.0.0.0/16"
        ) from None
    if str(network) != value:
        if value.partition("/")[2] != str(network.prefixlen):
            raise invalid_value("has a netmask instead of a prefix length", str(network))
        raise invalid_value("has host bits set", f"{network}, the network that contains this address")
    return network


def _parse_cidrs(value: Any) -> tuple[IPv4Network, ...]:
    cidrs = tuple(map(_parse_cidr, value if isinstance(value, list | tuple) else [value]))
    if not cidrs:
        raise invalid_value("is empty", "a CIDR or a list of them, like [10.0.0.0/20, 10.0.16.0/20]")
    for (wider, _), (nested, _) in find_overlaps((cidr, None) for cidr in cidrs):
        raise invalid_value(f"lists {wider} and {nested}, which overlap", "each address once")
    return cidrs


def _parse_ipv6_cidr(value: Any) -> IPv6Network:
    address, _, length = str(value).partition("/")
    try:
        network = IPv6Network(f"{address}/{length}", strict=False)
    except ValueError:
        raise invalid_value("is not an IPv6 CIDR", "address/length, like fd00:10:1::/56") from None
    if IPv6Network(address)[0] != network[0]:
        raise invalid_value("has host bits set", f"{network}, the network that contains this address")
    return network


def _parse_address(value: Any) -> IPv4Address:
    if isinstance(value, IPv4Address):
        return value
    try:
        if not isinstance(value, str):
            raise ValueError
        return IPv4Address(value)
    except ValueError:
        raise invalid_value("is not an IPv4 address", "four octets from 0 to 255, like 172.20.0.10") from None


def _parse_duration(value: Any) -> timedelta:
    if isinstance(value, timedelta):
        return value
    if isinstance(value, int | float) and not isinstance(value, bool):
        raise invalid_value("has no unit", f"a number with ms, s, m, h or d, like {value}s")
    if not isinstance(value, str) or not _DURATION.match(value):
        raise invalid_value("is not a duration", "numbers with ms, s, m, h or d, like 30s, 2ms or 1m30s")
    total = timedelta()
    for number, unit in _DURATION_PART.findall(value):
        unit_length = timedelta(**{_DURATION_UNITS[unit]: 1})
        if float(number) > (timedelta(days=36500) - total) / unit_length:  # far more would overflow a date
            raise invalid_value("is too long", "at most 36500d")
        total += unit_length * float(number)
    if not total:
        raise invalid_value("is zero", "more than zero, like 30s")
    return total


def serialize_duration(value: timedelta) -> str:
    """Format a duration in the file's notation: 30s, 2ms, 7d."""
    if value % timedelta(days=1) == timedelta():
        return f"{value.days}d"
    milliseconds = value / timedelta(milliseconds=1)
    return f"{milliseconds / 1000:g}s" if milliseconds % 1000 == 0 else f"{milliseconds:g}ms"


def _parse_path(value: Any, info: ValidationInfo) -> Path:
    """Expand `~`, and resolve a relative path against the environment file's directory."""
    if isinstance(value, Path):
        return value
    if not isinstance(value, str) or not value.strip():
        raise invalid_value("is not a path", "the path of a file, like ~/.kube/config")
    folder = (info.context or {}).get("folder", Path())
    try:
        return Path(folder / Path(value).expanduser()).absolute()
    except RuntimeError:
        raise invalid_value("is in an unknown home directory", "the path of a file, like ~/.kube/config") from None


def _parse_source_cidr(value: Any) -> IPv4Network:
    if isinstance(value, str) and "/" not in value and ":" not in value:
        value = f"{value}/32"
    network = _parse_cidr(value)
    if network.prefixlen < MIN_SOURCE_PREFIX:
        raise invalid_value(
            "allows the entire internet" if network.prefixlen == 0 else "is too broad",
            f"source CIDRs of the administrators, like 198.51.100.20/32, and no prefix under /{MIN_SOURCE_PREFIX}",
        )
    return network


def _parse_port_range(value: Any) -> tuple[int, int]:
    advice = f"a port from 1 to {LAST_PORT}, like 22, or a range of them, like 30000-32767"
    if isinstance(value, tuple | list) and [type(port) for port in value] == [int, int]:
        first, last = value
    elif isinstance(value, int) and not isinstance(value, bool):
        first = last = value
    elif isinstance(value, str) and (match := _PORT_RANGE.match(value)):
        first, last = int(match[1]), int(match[2])
    else:
        raise invalid_value("is not a port or a range of ports", advice)
    if not 1 <= first <= LAST_PORT or not 1 <= last <= LAST_PORT:
        raise invalid_value("is out of range", advice)
    if first > last:
        raise invalid_value("ends before it begins", f"{last}-{first}")
    return first, last


def _parse_host_port(value: Any) -> tuple[str, int]:
    if isinstance(value, tuple | list) and len(value) == 2:
        value = f"{value[0]}:{value[1]}"
    match = _HOST_PORT.match(value) if isinstance(value, str) else None
    if match is None or not 1 <= int(match[3]) <= LAST_PORT:
        raise invalid_value(
            "is not a host with a port", f"host:port, a port from 1 to {LAST_PORT}, like db.example.net:26257"
        )
    return match[1], int(match[3])


def serialize_port_range(value: tuple[int, int]) -> int | str:
    """Format (first, last) in the file's notation: 22, "30000-32767"."""
    first, last = value
    return first if first == last else f"{first}-{last}"


def _parse_cpu(value: Any) -> int:
    """Parse a Kubernetes CPU quantity to millicores."""
    with suppress(ValueError):
        if (millis := parse_millicores(value)) > 0 and millis == 1000 * parse_quantity(value):
            return millis
    raise invalid_value("is not a CPU quantity", "cores or millicores, like 2 or 500m")


def serialize_cpu(millis: int) -> int | str:
    """Format millicores as a Kubernetes quantity: 2, "500m"."""
    return f"{millis}m" if millis % 1000 else millis // 1000


def _parse_memory(value: Any) -> int:
    """Parse a Kubernetes memory quantity to bytes."""
    with suppress(ValueError):
        if not str(value).endswith(("m", "u", "n")) and (size := parse_bytes(value)) > 0:  # 8m is 0.008 bytes
            return size
    raise invalid_value("is not a byte quantity", "bytes with Ki, Mi or Gi, like 8Gi")


def serialize_memory(size: int) -> int | str:
    """Format bytes as a Kubernetes quantity, in the largest binary unit that divides them: "8Gi"."""
    for unit, power in (("Ti", 40), ("Gi", 30), ("Mi", 20), ("Ki", 10)):
        if size % 2**power == 0:
            return f"{size >> power}{unit}"
    return size


def _parse_external_name(value: Any) -> str:
    advice = "a publicly resolvable name, like www.example.net"
    if not isinstance(value, str) or not _DNS_NAME.match(value) or ".." in value:
        raise invalid_value("is not a DNS name", advice)
    if value.replace(".", "").isdecimal():
        raise invalid_value("is an address", advice)
    if "." not in value:
        raise invalid_value("has no domain", advice)
    if f".{value}".endswith((".cluster.local", ".svc", ".local")):
        raise invalid_value("is a cluster-local name", advice)
    return value


def _parse_argument(value: Any) -> str:
    if not isinstance(value, str) or not value:
        raise invalid_value("is not a command argument", 'a quoted string, like "22"')
    return value


def _parse_cluster_id(value: Any) -> str:
    if isinstance(value, bool) or not isinstance(value, int | str):
        raise invalid_value("is not a cluster id", "a number (Cilium) or a dotted quad (Calico), like 1 or 244.0.0.1")
    return str(int(value) if str(value).isdecimal() else value)


def parse_selector(value: Any) -> str:
    """Validate a label of the form key=value."""
    if not isinstance(value, str) or not _LABEL_SELECTOR.match(value):
        raise invalid_value("is not a label", f"key=value, like {REFLECTOR_LABEL}=true")
    return value


@dataclass(frozen=True)
class IntRange:
    """Annotates an integer with inclusive bounds. Strings and booleans are not coerced."""

    low: int
    high: int

    def _check(self, value: Any) -> int:
        if not isinstance(value, int) or isinstance(value, bool):
            raise invalid_value("is not an integer", f"an integer from {self.low} to {self.high}, without quotes")
        if not self.low <= value <= self.high:
            raise invalid_value("is out of range", f"an integer from {self.low} to {self.high}")
        return value

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> core_schema.CoreSchema:
        """Run `_check` first for its messages; pydantic's bounds only feed the JSON schema."""
        return core_schema.no_info_before_validator_function(
            self._check, core_schema.int_schema(ge=self.low, le=self.high)
        )


def _parse_ratio(value: Any) -> float:
    if not isinstance(value, int | float) or isinstance(value, bool) or not 0 < value <= 1:
        raise invalid_value("is not a ratio", "a number above 0 and up to 1, like 0.8")
    return float(value)


def at_least(count: int, what: str) -> AfterValidator:
    """Require a minimum length. Runs after item validation, so an invalid item is not also reported as missing."""

    def check(value: tuple[Any, ...]) -> tuple[Any, ...]:
        if len(value) < count:
            raise invalid_value(f"has only {len(value)}" if value else "is empty", f"at least {count} {what}")
        return value

    return AfterValidator(check)


def _matching(pattern: re.Pattern[str], what: str, advice: str) -> BeforeValidator:
    def check(value: Any) -> str:
        if not isinstance(value, str):
            raise invalid_value(f"is not {what}", f'{advice}; quote it: "{value}"')
        if not pattern.match(value):
            raise invalid_value(f"is not {what}", advice)
        return value

    return BeforeValidator(check)


def _parse_word(value: Any) -> str:
    if not isinstance(value, str) or not value.strip() or any(c.isspace() for c in value):
        raise invalid_value("is not a single word", "a string without spaces")
    return value


def _parse_line(value: Any) -> str:
    if not isinstance(value, str) or not value.strip():
        raise invalid_value("is empty or not a string", "a non-empty string")
    return " ".join(value.split())


def _parse_date(value: Any) -> date:
    try:
        return date.fromisoformat(str(value))
    except ValueError:
        raise invalid_value("is not a date", "YYYY-MM-DD, like 2027-03-31") from None


def _check_label_keys(labels: dict[str, str]) -> dict[str, str]:
    for key in labels:
        if not re.fullmatch(rf"({_DNS_DOMAIN.pattern.strip('^$')}/)?{_LABEL_NAME}", key):
            raise invalid_value(f"has the invalid key {key!r}", "NAME or PREFIX/NAME, like example.com/team")
        if key.startswith("meshproof/"):
            raise invalid_value(f"has the reserved key {key}", "no key with the prefix meshproof/")
    return labels


Line = Annotated[str, BeforeValidator(_parse_line)]
Day = Annotated[date, BeforeValidator(_parse_date)]
Cidr = Annotated[IPv4Network, BeforeValidator(_parse_cidr)]
_CIDR_SCHEMA = {"type": "string", "format": "ipv4network"}
Cidrs = Annotated[
    tuple[IPv4Network, ...],
    BeforeValidator(_parse_cidrs),
    PlainSerializer(lambda cidrs: str(cidrs[0]) if len(cidrs) == 1 else list(map(str, cidrs)), when_used="json"),
    WithJsonSchema({"anyOf": [_CIDR_SCHEMA, {"type": "array", "items": _CIDR_SCHEMA, "minItems": 1}]}),
]
Address = Annotated[IPv4Address, BeforeValidator(_parse_address)]
Ipv6Cidr = Annotated[IPv6Network, BeforeValidator(_parse_ipv6_cidr)]
Duration = Annotated[
    timedelta,
    BeforeValidator(_parse_duration),
    PlainSerializer(serialize_duration),
    WithJsonSchema({"type": "string", "pattern": _DURATION.pattern}),
]
FilePath = Annotated[Path, BeforeValidator(_parse_path)]
SourceCidr = Annotated[IPv4Network, BeforeValidator(_parse_source_cidr)]
PortRange = Annotated[
    tuple[int, int],
    BeforeValidator(_parse_port_range),
    PlainSerializer(serialize_port_range, when_used="json"),
    WithJsonSchema(
        {
            "anyOf": [
                {"type": "integer", "minimum": 1, "maximum": LAST_PORT},
                {"type": "string", "pattern": _PORT_RANGE.pattern},
            ]
        }
    ),
]
Cpu = Annotated[
    int, BeforeValidator(_parse_cpu), PlainSerializer(serialize_cpu), WithJsonSchema({"type": ["number", "string"]})
]
Memory = Annotated[
    int,
    BeforeValidator(_parse_memory),
    PlainSerializer(serialize_memory),
    WithJsonSchema({"type": ["integer", "string"]}),
]
HostPort = Annotated[
    tuple[str, int],
    BeforeValidator(_parse_host_port),
    PlainSerializer(lambda value: f"{value[0]}:{value[1]}"),
    WithJsonSchema({"type": "string", "pattern": _HOST_PORT.pattern}),
]
ContainerPath = Annotated[
    str, _matching(_FOLDER, "a directory path", "an absolute path, like /cockroach/cockroach-certs")
]
ExternalName = Annotated[str, BeforeValidator(_parse_external_name)]
Argument = Annotated[str, BeforeValidator(_parse_argument)]
Command = Annotated[tuple[Argument, ...], at_least(1, "argument"), Field(json_schema_extra={"minItems": 1})]
UserName = Annotated[str, _matching(_USER, "a user name", "lowercase letters, digits, hyphens and dots, like ubuntu")]
JumpHost = Annotated[str, _matching(_JUMP, "a jump host", "user@host or user@host:port, like me@bastion.example")]
ClusterId = Annotated[str, BeforeValidator(_parse_cluster_id), WithJsonSchema({"type": ["string", "integer"]})]
Selector = Annotated[str, BeforeValidator(parse_selector), WithJsonSchema({"type": "string"})]
DnsLabel = Annotated[
    str, _matching(_DNS_LABEL, "a DNS label", "lowercase letters, digits and hyphens, at most 63, like us-east-1")
]
ClusterName = Annotated[
    str,
    _matching(
        _CLUSTER_NAME, "a cluster name", "lowercase letters, digits and hyphens, at most 32, like crdb-cilium-eastus"
    ),
]
DnsName = Annotated[str, _matching(_DNS_NAME, "a DNS name", "lowercase letters, digits, hyphens and dots, like node-1")]
_AS_LIST = BeforeValidator(lambda value: [value] if isinstance(value, str) else () if value is None else value)
_STRINGS_SCHEMA = WithJsonSchema({"type": ["string", "array"], "items": {"type": "string"}})
DnsNames = Annotated[tuple[DnsName, ...], _AS_LIST, _STRINGS_SCHEMA]
DnsLabels = Annotated[tuple[DnsLabel, ...], _AS_LIST, _STRINGS_SCHEMA]
DnsPattern = Annotated[
    str, _matching(_DNS_PATTERN, "a DNS name", "a lowercase name without a final dot, like s3.example or *.s3.example")
]
DnsPatterns = Annotated[tuple[DnsPattern, ...], _AS_LIST, _STRINGS_SCHEMA]
LabelValue = Annotated[
    str, _matching(re.compile(f"^({_LABEL_NAME})?$"), "a label value", "at most 63 letters, digits, -, _ and dots")
]
PodLabels = Annotated[dict[str, LabelValue], AfterValidator(_check_label_keys)]
DnsDomain = Annotated[
    str, _matching(_DNS_DOMAIN, "a DNS domain", "lowercase labels without a final dot, like east.mesh")
]
LabelKey = Annotated[str, _matching(_LABEL_KEY, "a label key", "the key alone, like geography; empty for none")]
ObjectName = Annotated[
    str,
    _matching(
        re.compile(r"^([a-z0-9][-a-z0-9]*/)?[a-z0-9][-a-z0-9.]*$"),
        "an object name",
        "NAME or NAMESPACE/NAME, like operators/cockroach-operator",
    ),
]
HostName = Annotated[str, _matching(re.compile(f"^{_HOST}$"), "a host", "a DNS name or an IPv4 address")]
AwsAccount = Annotated[str, _matching(re.compile(r"^\d{12}$"), "an AWS account ID", "12 digits")]
AzureSubscription = Annotated[
    str, _matching(re.compile(r"^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$"), "a subscription ID", "a lowercase UUID")
]
KubernetesVersion = Annotated[str, _matching(re.compile(r"^1\.\d+\.\d+$"), "a version", "three numbers, like 1.34.3")]
Word = Annotated[str, BeforeValidator(_parse_word)]
Port = Annotated[int, IntRange(1, 65535)]
Ports = Annotated[tuple[Port, ...], at_least(1, "port"), Field(json_schema_extra={"minItems": 1})]
Ratio = Annotated[
    float,
    BeforeValidator(_parse_ratio),
    WithJsonSchema({"type": "number", "exclusiveMinimum": 0, "maximum": 1}),
]
