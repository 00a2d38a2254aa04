"""The measure of the database's service that the stop condition, outages and `watch` share. Start at `measure`."""
