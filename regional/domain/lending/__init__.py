"""Enforce the lending policy and the residency policy on the runs in the pool."""
