"""Runs: their state, lifecycle, timers, usage and checkpoints."""
