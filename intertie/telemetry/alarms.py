"""The runbook for each alarm: a heading in docs/operations.md."""

from collections.abc import Mapping

RUNBOOKS: Mapping[str, str] = {
    "rescheduling_paused": "Reassignments are frozen",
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
"""Runbook headings, by the `kind` label of `intertie_alarms_total`."""
DEFAULT_RUNBOOK = "Alarms and what to do"
"""The runbook for alarms that have no specific one."""
