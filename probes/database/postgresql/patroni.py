"""Parse responses of Patroni's REST API."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from analysis.facts import NodeRole
from probes.database.https import Reply

CLUSTER, MEMBER, SETTINGS = "/cluster", "/patroni", "/config"
LIVENESS, READINESS = "/liveness", "/readiness"

_PRIMARY = frozenset({"leader", "master", "primary", "standby_leader"})
_SYNCHRONOUS = frozenset({"sync_standby", "quorum_standby"})
_SERVING = frozenset({"running", "streaming"})
_TTL = 30.0
"""Patroni's own default, in seconds."""


@dataclass(frozen=True)
class Listed:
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
class Member:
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
    following: bool | None
    timeline: int | None
    store_seen: datetime | None
    version: str
    senders: Mapping[str, str]
    started: datetime | None


@dataclass(frozen=True)
class Settings:
    """The response to `GET /config`.

    Attributes:
        ttl: the TTL of the leader lock in seconds.
        strict: whether every commit requires a synchronous standby.
    """

    ttl: float
    strict: bool


def read_cluster(reply: Reply) -> tuple[Listed, ...]:
    """Parse `GET /cluster`. Raises ValueError if the request failed or the body is not JSON."""
    return tuple(
        Listed(
            name=str(member["name"]),
            region=str((member.get("tags") or {}).get("region", "")),
            host=str(member.get("host", "")),
            port=int(member.get("port", 0)),
            role=_role(member.get("role", "")),
            state=str(member.get("state", "")),
            timeline=member.get("timeline"),
        )
        for member in _object(reply)["members"]
    )


def read_member(reply: Reply) -> Member:
    """Parse `GET /patroni`. Raises ValueError if the request failed or the body is not JSON."""
    body = _object(reply)
    role = _role(body.get("role", ""))
    if role is NodeRole.REPLICA and body.get("sync_standby"):
        role = NodeRole.SYNCHRONOUS
    seen, started, version = body.get("dcs_last_seen"), body.get("postmaster_start_time"), body.get("server_version")
    return Member(
        state=str(body.get("state", "")),
        role=role,
        following=None if role is NodeRole.PRIMARY else body.get("replication_state") == "streaming",
        timeline=body.get("timeline"),
        store_seen=datetime.fromtimestamp(seen, UTC) if seen else None,
        version=f"{version // 10000}.{version % 10000}" if version else "",
        senders={sender["application_name"]: sender["state"] for sender in body.get("replication") or ()},
        started=datetime.fromisoformat(started) if started else None,
    )


def read_settings(reply: Reply) -> Settings:
    """Parse `GET /config`. Raises ValueError if the request failed or the body is not JSON."""
    body = _object(reply)
    synchronous = str(body.get("synchronous_mode", False)).lower() in ("true", "on", "quorum")
    return Settings(float(body.get("ttl", _TTL)), synchronous and bool(body.get("synchronous_mode_strict")))


def is_ready(member: Member, settings: Settings, at: datetime) -> bool:
    """Return whether a member is running, has reached the DCS within the TTL and, if a standby, is streaming.

    DCS contact alone is not enough: a partitioned etcd member keeps serving stale reads.
    """
    fresh = member.store_seen is not None and (at - member.store_seen).total_seconds() <= settings.ttl
    return member.state == "running" and fresh and member.following is not False


def _role(name: str) -> NodeRole:
    if name in _PRIMARY:
        return NodeRole.PRIMARY
    return NodeRole.SYNCHRONOUS if name in _SYNCHRONOUS else NodeRole.REPLICA


def _object(reply: Reply) -> dict[str, Any]:
    if reply.status is None:
        raise ValueError(reply.detail)
    try:
        body: dict[str, Any] = json.loads(reply.body)
    except ValueError:
        raise ValueError(f"HTTP {reply.status} with a body that is not JSON") from None
    return body
