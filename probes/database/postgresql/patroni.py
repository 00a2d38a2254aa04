"""Parse responses of Patroni's REST API."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from meshproof.logs import log_unparsed
from meshproof.model.facts import NodeRole
from meshproof.probes.database.https import HttpsResponse

CLUSTER, MEMBER, SETTINGS = "/cluster", "/patroni", "/config"
LIVENESS, READINESS = "/liveness", "/readiness"

_PRIMARY = frozenset({"leader", "master", "primary", "standby_leader"})
_SYNCHRONOUS = frozenset({"sync_standby", "quorum_standby"})
_SERVING = frozenset({"running", "streaming"})
_DEFAULT_TTL = 30.0
"""Patroni's own default, in seconds."""


@dataclass(frozen=True)
class PatroniMember:
    """An entry of `GET /cluster`.

    Attributes:
        region: the member's `region` tag, or "".
        state: "running" for a healthy primary, "streaming" for a healthy standby.
    """

    name: str
    region: str
    host: str
    port: int
    role: NodeRole
    state: str
    timeline: int | None

    @property
    def serving(self) -> bool:
        """Whether the member is running or streaming."""
        return self.state in _SERVING


@dataclass(frozen=True)
class MemberStatus:
    """The response to `GET /patroni`.

    Attributes:
        state: the state of PostgreSQL, such as "running".
        streaming: whether a standby receives WAL; None for a primary.
        dcs_last_seen: the last contact with the DCS.
        version: such as "17.10"; "" if not reported.
        senders: the state of each WAL sender, by standby name.
        started: the postmaster's start time.
    """

    state: str
    role: NodeRole
    streaming: bool | None
    timeline: int | None
    dcs_last_seen: datetime | None
    version: str
    senders: Mapping[str, str]
    started: datetime | None


@dataclass(frozen=True)
class PatroniConfig:
    """The response to `GET /config`.

    Attributes:
        ttl: the TTL of the leader lock in seconds.
        strict: whether every commit requires a synchronous standby.
    """

    ttl: float
    strict: bool


def parse_cluster(reply: HttpsResponse) -> tuple[PatroniMember, ...]:
    """Parse `GET /cluster`. Raises ValueError if the request failed or the body is not JSON."""
    return tuple(
        PatroniMember(
            name=str(member["name"]),
            region=str((member.get("tags") or {}).get("region", "")),
            host=str(member.get("host", "")),
            port=int(member.get("port", 0)),
            role=_role(member.get("role", "")),
            state=str(member.get("state", "")),
            timeline=member.get("timeline"),
        )
        for member in _parse_json(reply)["members"]
    )


def parse_member_status(reply: HttpsResponse) -> MemberStatus:
    """Parse `GET /patroni`. Raises ValueError if the request failed or the body is not JSON."""
    body = _parse_json(reply)
    role = _role(body.get("role", ""))
    if role is NodeRole.REPLICA and body.get("sync_standby"):
        role = NodeRole.SYNCHRONOUS
    seen, started, version = body.get("dcs_last_seen"), body.get("postmaster_start_time"), body.get("server_version")
    return MemberStatus(
        state=str(body.get("state", "")),
        role=role,
        streaming=None if role is NodeRole.PRIMARY else body.get("replication_state") == "streaming",
        timeline=body.get("timeline"),
        dcs_last_seen=datetime.fromtimestamp(seen, UTC) if seen else None,
        version=f"{version // 10000}.{version % 10000}" if version else "",
        senders={sender["application_name"]: sender["state"] for sender in body.get("replication") or ()},
        started=datetime.fromisoformat(started) if started else None,
    )


def parse_config(reply: HttpsResponse) -> PatroniConfig:
    """Parse `GET /config`. Raises ValueError if the request failed or the body is not JSON."""
    return config_of(_parse_json(reply))


def config_of(body: Mapping[str, Any]) -> PatroniConfig:
    """Extract the leader lock's TTL and the strict synchronous mode from Patroni's dynamic configuration."""
    synchronous = str(body.get("synchronous_mode", False)).lower() in ("true", "on", "quorum")
    return PatroniConfig(
        float(body.get("ttl", _DEFAULT_TTL)), synchronous and bool(body.get("synchronous_mode_strict"))
    )


def is_ready(member: MemberStatus, settings: PatroniConfig, at: datetime) -> bool:
    """Return whether a member is running, has reached the DCS within the TTL and, if a standby, is streaming.

    DCS contact alone is not enough: a partitioned etcd member keeps serving stale reads.
    """
    fresh = member.dcs_last_seen is not None and (at - member.dcs_last_seen).total_seconds() <= settings.ttl
    return member.state == "running" and fresh and member.streaming is not False


def _role(name: str) -> NodeRole:
    if name in _PRIMARY:
        return NodeRole.PRIMARY
    return NodeRole.SYNCHRONOUS if name in _SYNCHRONOUS else NodeRole.REPLICA


def _parse_json(reply: HttpsResponse) -> dict[str, Any]:
    if reply.status is None:
        raise ValueError(reply.detail)
    try:
        body: dict[str, Any] = json.loads(reply.body)
    except ValueError as error:
        log_unparsed("Patroni", reply.body, error)
        raise ValueError(f"HTTP {reply.status} with a body that is not JSON") from None
    return body
