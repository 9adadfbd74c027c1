"""Creates, fills, reads and removes the directories of runs and the node's caches."""
