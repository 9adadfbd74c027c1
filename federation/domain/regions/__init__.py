"""Regions: membership, sessions, leases, run reports and the handling of unreachable regions."""
