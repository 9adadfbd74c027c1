"""Generators for the reference pages in docs/. `tools.generated` runs them."""
