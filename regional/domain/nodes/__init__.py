"""Nodes: sessions, leases, fencing, quarantine and the handling of unreachable nodes."""
