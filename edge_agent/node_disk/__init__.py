"""Keeps the directories of runs and the node's caches, and defines the steps that fill them."""
