"""FIXME: describe this package."""
