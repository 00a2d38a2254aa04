"""A pytest plugin for `make test-kernel`, whose kernel has everything that the tests need: a skip is a failure."""

import pytest


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    report = yield
    if report.skipped and not hasattr(report, "wasxfail"):
        report.outcome = "failed"
        report.longrepr = f"no test may be skipped on this kernel. {report.longrepr[2]}"
    return report


pytest_make_collect_report = pytest_runtest_makereport
