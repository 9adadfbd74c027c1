"""The controllers of regions: sessions, leases, drains and their reports about runs."""
