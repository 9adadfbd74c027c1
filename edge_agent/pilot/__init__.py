"""Pilot mode: an agent that runs as a job of another scheduler (docs/providers.md)."""
