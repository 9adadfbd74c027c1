"""The logs of runs: how the region stores them, and reads them by offset and time (ADR 62)."""
