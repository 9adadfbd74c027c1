"""Fault injection and result checks for chaos tests with real processes."""
