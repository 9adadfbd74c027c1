"""The gateway: a region's one inbound endpoint for clients and other regions (ADR 19)."""
