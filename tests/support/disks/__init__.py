"""Disks that are too small, too slow, or broken."""
