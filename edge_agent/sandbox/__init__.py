"""The sandbox of tasks and staging helpers (docs/sandbox.md)."""
