"""Run blocking calls concurrently. `concurrent.futures` is slow to import, and cannot abandon a call."""

from __future__ import annotations

import time
from typing import Any, Callable, Iterable


def run_in_threads(function: Callable[[Any], None], items: Iterable[Any], deadline: float | None = None) -> None:
    """Call a function for each item, and wait until all calls have ended or `deadline` has passed.

    Raises:
        OSError: a thread could not be started.
        Exception: the first that a call raised. Its missing result must not pass for a timeout.
    """
    import threading  # slow to import and rarely needed

    errors: list[Exception] = []

    def call(item: Any) -> None:
        try:
            function(item)
        except Exception as error:
            errors.append(error)

    threads = [threading.Thread(target=call, args=(item,), daemon=True) for item in items]
    for thread in threads:
        try:
            thread.start()
        except RuntimeError as error:  # the pod has reached its limit of processes or memory
            raise OSError(str(error)) from error
    for thread in threads:
        thread.join(None if deadline is None else max(0.0, deadline - time.monotonic()))
    if errors:
        raise errors[0]
