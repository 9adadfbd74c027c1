"""The live tasks, their queue and their transitions, on which all controllers work."""
