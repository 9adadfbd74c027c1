"""Captures a task's disk as a snapshot, stores it, and puts it back."""
