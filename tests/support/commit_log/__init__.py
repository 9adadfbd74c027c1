"""Records the commits of real processes as a history for the simulator's checkers."""
