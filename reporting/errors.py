"""The error that commands print without a traceback."""


class ReportError(Exception):
    """A run folder cannot be read, or a report cannot be written. The message says where, why and what to do."""
