"""Read-only views of the pool for people (docs/operate/device-use.md)."""
