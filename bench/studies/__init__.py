"""Studies of routing rules in virtual time, without real services."""
