"""Detection of a restored store, and the resync with regions that follows (ADR 10)."""
