"""Tell a BGP session that keeps restarting from one that restarted once, or whose daemon did. Times are seconds.

BIRD counts no restarts, so one reading shows only a session's age. A young session is read again until it is stable.
"""

from dataclasses import dataclass

from meshproof.model.facts import BgpSession

STARTUP = 120
"""The seconds after a daemon's start in which a session may come and go. It is BIRD's graceful restart time."""

READING_INTERVAL = 3
STABLE_AGE = 40
RECONNECT_TIME = 10
"""The seconds after which a session that is down is not merely restarting."""

RECENT = 600
"""The seconds within which a restart is worth a remark. They cover two of BIRD's default hold times."""

FLAPPING_RESTARTS = 2
"""The number of restarts, after the latest one at the first reading, from which a BGP session is flapping."""

_ROUNDING = 2


def changed_within(session: BgpSession, seconds: float) -> bool:
    """Return whether a BGP session came up or went down in the last `seconds`, other than by a daemon's start."""
    if session.age is None or session.daemon_age is None or session.peer_daemon_age is None:
        return False
    return session.age < seconds and min(session.daemon_age, session.peer_daemon_age) - session.age > STARTUP


@dataclass
class SessionWatch:
    """Counts a BGP session's restarts in successive readings at one end. `latest` starts as the first reading."""

    latest: BgpSession
    restarts: int = 0
    readings_down: int = 0

    @property
    def undecided(self) -> bool:
        """Whether another reading is needed to tell whether the session is flapping."""
        limit = STABLE_AGE if self.latest.established else RECONNECT_TIME
        # Each failed attempt to connect can reset the age of a session that is down.
        stays_down = self.readings_down * READING_INTERVAL >= RECONNECT_TIME
        return self.restarts < FLAPPING_RESTARTS and not stays_down and changed_within(self.latest, limit)

    def add(self, reading: BgpSession) -> None:
        """Record the next reading of the session, and count a restart if it shows one."""
        has_changed = not reading.established or _changed_at(reading) > _changed_at(self.latest) + _ROUNDING
        if self.latest.established and has_changed and changed_within(reading, RECENT):
            self.restarts += 1
        self.readings_down = 0 if reading.established else self.readings_down + 1
        self.latest = reading


def _changed_at(session: BgpSession) -> float:
    """Return the seconds from the BGP daemon's start to the session's last state change.

    Unlike a timestamp or an age, this value does not depend on when it was read, or on steps of the clock.
    """
    return (session.daemon_age or 0) - (session.age or 0)
