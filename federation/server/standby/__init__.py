"""The standby role: forward calls to the leader."""
