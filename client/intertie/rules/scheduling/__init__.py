"""The queue order, scheduler settings, snapshots and rehearsal reports.

See docs/reference/scheduling.md.
"""
