"""Tools that test and measure meshproof on the lab: fault injection, API fault injection and benchmarks."""
