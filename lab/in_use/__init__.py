"""Make a running lab resemble clusters that are in use: shared with other teams, locked down and changing."""
