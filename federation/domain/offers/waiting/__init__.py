"""Decide when a waiting scheduling class asks for offers again. Start at `wakeups.py`."""
