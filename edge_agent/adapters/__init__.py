"""I/O around the agent's core: the effect dispatcher and the connection to the region."""
