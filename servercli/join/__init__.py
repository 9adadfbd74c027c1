"""The part of `intertie join` that sets up a region or a node."""
