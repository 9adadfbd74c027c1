"""A run's stored state, and pure functions for its transitions, usage and checkpoints."""
