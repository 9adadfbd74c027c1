"""Finds out what is on a run's disk: written files, shared directories and packages."""
