"""Providers: the cluster managers on which a region starts pilots (docs/providers.md)."""
