"""Residency policy files, their test cases and the policy client."""
