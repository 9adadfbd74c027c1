"""Guards that can be taken away, one at a time, to see that a checker notices."""
