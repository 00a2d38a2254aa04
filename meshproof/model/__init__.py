"""Types that every check uses: the plan, the fleet, verdicts, waivers and the requirement catalogue."""
