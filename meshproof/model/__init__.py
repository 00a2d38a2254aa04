"""Types that every judge uses: the plan, the fleet, verdicts, waivers and the requirement catalogue."""
