"""Temporary databases that an interrupted observer could not drop."""

from unittest.mock import Mock, call

from meshproof.gathering.leftovers import drop_leftover_databases
from meshproof.model.resources import ResourceEvent, SqlDatabase
from meshproof.probes.database.interface import DatabaseError


def test_only_the_remaining_databases_are_dropped_again():
    events = [ResourceEvent(SqlDatabase(name), deleted=False) for name in "abc"]
    events.append(ResourceEvent(SqlDatabase("a"), deleted=True))
    database = Mock(**{"drop.side_effect": [*[DatabaseError("no primary")] * 3, None]})
    drop_leftover_databases(events, lambda: database)
    assert database.mock_calls == [*[call.drop("b"), call.close()] * 3, call.drop("c"), call.close()]
