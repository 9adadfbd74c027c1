"""Start and release pilots as the demand changes (docs/providers.md)."""
