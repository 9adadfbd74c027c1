"""Saves a run's progress: captures its disk as a snapshot, stores that, and puts it back."""
