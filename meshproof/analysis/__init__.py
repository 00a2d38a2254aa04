"""Pure functions that compare observed cluster state (facts) with the declared design (plan) and return verdicts."""
