"""Delivers what a run produces: its log while it runs, and its results after its end."""
