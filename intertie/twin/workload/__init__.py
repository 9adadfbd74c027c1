"""Run a workload through the production scheduler of one region, in virtual time."""
