"""A run's files: staging before the start, snapshots while it runs, collection after its end."""
