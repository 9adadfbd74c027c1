"""Sessions with agents."""
