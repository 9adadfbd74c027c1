"""Start an OCI container as children of the supervisor (docs/adr/0016-sandbox.md)."""
