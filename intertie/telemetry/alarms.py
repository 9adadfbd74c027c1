"""What each alarm asks of a person: the heading in docs/operations.md that says it."""

from collections.abc import Mapping

RUNBOOKS: Mapping[str, str] = {
    "guard_frozen": "Reassignments are frozen",
    "log_changed": "A mirrored log was changed",
    "log_fork": "Log fork",
    "node_quarantined": "A node is quarantined",
    "node_session_taken": "Session taken",
    "node_suspected": "A node is quarantined",
    "owner_replaced": "An owner of the federation that was followed by another",
    "region_lies": "A region that lies",
    "region_session_taken": "Session taken",
    "replica_session_taken": "Session taken",
    "store_behind": "A restored store",
    "usage_conflict": "Usage kept apart",
    "usage_poison": "Usage kept apart",
}
"""By the `kind` of `intertie_alarms_total`."""
ALL = "Alarms and what to do"
"""Of a kind that has none of its own."""
