"""Charts for the reports."""
