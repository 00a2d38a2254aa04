"""The polling and concurrency helpers."""

from datetime import timedelta
from threading import Barrier
from unittest.mock import Mock

import pytest

from meshproof.concurrency import map_concurrently
from meshproof.polling import poll


def test_poll_returns_accepted_or_last_result():
    assert poll(Mock(side_effect=[0, KeyError, 3]), wait=0, transient=lambda error: isinstance(error, KeyError)) == 3
    assert poll(Mock(side_effect=[1, 2, 3]), until=lambda n: n > 2, within=timedelta(0), wait=0, min_attempts=2) == 2


@pytest.mark.parametrize("options", [{}, {"transient": lambda _: True, "within": timedelta(0)}])
def test_poll_raises_permanent_or_last_error(options):
    with pytest.raises(KeyError):
        poll(Mock(side_effect=[KeyError, 1]), **options)


def test_map_runs_all_at_once_and_keeps_order():
    everyone = Barrier(40, timeout=30)
    assert map_concurrently(lambda n: everyone.wait() * 0 - n, range(40)) == [(n, -n) for n in range(40)]
    assert map_concurrently(str, ()) == []


def test_map_returns_only_the_named_errors():
    assert [type(result) for _, result in map_concurrently(int, "1x", catch=ValueError)] == [int, ValueError]
    with pytest.raises(ValueError):
        map_concurrently(int, "1x", catch=KeyError)
