"""Orders the work on a run's files: before its start, while it runs and after its end."""
