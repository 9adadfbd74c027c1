"""Runs as the scheduler sees them, queued or running, and the nodes reserved for some."""
