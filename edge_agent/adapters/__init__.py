"""The agent's way to the world: the region link, the supervisor, probes, files."""
