"""What the supervisor remembers, and the rule that nothing is told before it is on disk."""
