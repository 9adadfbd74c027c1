"""Immutable values that only servers exchange: session messages, evidence and node settings."""
