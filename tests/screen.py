"""The last screen of a run."""

import re
from math import ceil

COLUMNS = 120
ROWS = 24

_BEFORE_SUMMARY = re.compile(r"\[\d+:\d\d\] .*|.*\d+ (passed|failed|skipped).* in \d+\.\d+s.*")


def count_rows(lines):
    """Return the rows that a terminal needs for some lines."""
    return sum(ceil(len(line) / COLUMNS) or 1 for line in lines)


def assert_fits_on_screen(output):
    """Assert that the summary fits on one screen, with pytest's last line or the last line of progress."""
    lines = output.splitlines()
    start = max(number for number, line in enumerate(lines) if _BEFORE_SUMMARY.fullmatch(line))
    screen = lines[start:]
    assert count_rows(screen) <= ROWS, "\n".join(screen)
    assert screen[-1].startswith("Report ")
    return screen
