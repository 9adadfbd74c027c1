"""Prepare a run before it gets devices, and let it compute until it has to move (ADR 40)."""
