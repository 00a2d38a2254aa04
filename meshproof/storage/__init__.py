"""The files of a run folder or recording: their locations, formats and locks."""
