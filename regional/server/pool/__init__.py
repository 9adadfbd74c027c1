"""PoolService: nodes, runs, lending and failure handling."""
