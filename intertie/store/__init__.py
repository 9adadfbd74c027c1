"""Implementations of `intertie.ports.Store` (memory, journal, SQL), with backup and retention."""
