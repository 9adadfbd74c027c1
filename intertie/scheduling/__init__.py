"""Scheduling rules that the federation and the regions share (docs/scheduling.md)."""
