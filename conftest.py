"""The pytest plugins of the suites. Each imports only from those listed before it."""

pytest_plugins = [
    "fixtures.options",  # the command line
    "fixtures.run",  # loads the catalogue, chooses the source of facts, creates the run folder
    "fixtures.progress",  # terminal output during the run
    "fixtures.environment",  # environment setup and teardown; `plan`, `fleet`, `provider`, `mesh`, `probe_set`
    "fixtures.facts",  # `facts`, `database`
    "fixtures.requirements",  # selects checks by requirement, skips those that do not apply
    "fixtures.lease",  # runs disruptive checks last, under an exclusive lock
    "fixtures.scenarios",  # `churn`, `drain` and other changes to the environment
    "fixtures.survival",  # `outages` of regions, under database load
    "fixtures.require",  # `require`, `evidence`
    "fixtures.compliance",  # the exit code and the reports
    "fixtures.redaction",  # keeps credentials out of pytest's output
]
