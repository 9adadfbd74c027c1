"""Formats history entries as text, one line each."""

from intertie.model.agent_session import AgentLease, Heartbeat
from intertie.model.federation_session import LeaseGrant, LeaseRenew, OfferRelease, RunInventory
from intertie.model.pool import Summary
from intertie.twin.engine.history import (
    Broke,
    Committed,
    Entry,
    Faulted,
    Guarded,
    Healed,
    Joined,
    Lived,
    Owned,
    Promised,
    PutBack,
    Sent,
)

_ROUTINE = (AgentLease, Heartbeat, LeaseGrant, LeaseRenew, OfferRelease, Summary, RunInventory)
_SHOWN = ("state", "outcome", "phase", "token", "epoch", "region", "node", "accepted", "reason")


def line_of(entry: Entry) -> str:
    """Format an entry. Return "" for routine entries such as heartbeats."""
    text = _text(entry)
    return f"{entry.at_ms:>8} {text}" if text else ""


def _text(entry: Entry) -> str:
    match entry:
        case Committed():
            rows = [f"{kind} {short(key)} {_value(value)}" for kind, key, value in entry.rows]
            told = [row for row in rows if not row.startswith(("pending", "sample", "history"))]
            return f"{entry.store} commits " + "; ".join(told) if told else ""
        case Sent(message=message) if isinstance(message, _ROUTINE):
            return ""
        case Sent():
            name = type(entry.message).__name__
            return f"{entry.source} -> {entry.target} {name} {_value(entry.message)}"
        case Lived():
            who = f"{short(entry.task)}@{entry.token}"
            return f"{entry.node}: process {who}: {entry.what}"
        case Faulted():
            over = "ends" if entry.is_over else "begins"
            other = entry.detail.get("other") or ""
            return f"** {entry.kind} {over}: {entry.target} {other}".rstrip()
        case Healed():
            return f"** healed: {', '.join(sorted(entry.nodes))}"
        case Promised():
            return f"client: {short(entry.task)} is accepted"
        case Guarded():
            return f"{entry.host}: circuit breaker {'opened' if entry.is_frozen else 'closed'}"
        case Broke():
            return f"** {entry.host} internal error: {entry.fault.splitlines()[0]}"
        case Owned(what="acquired" | "fenced", shard=0):
            return f"shards {entry.what}: {entry.process}, epoch {entry.epoch}"
        case Joined() | Owned() | PutBack():
            return ""


def short(key: str) -> str:
    """Shorten a task name or run key to the end of the task ID and the token."""
    head, at, token = key.partition("@")
    return head.rpartition("/")[2].rpartition("-")[2].lstrip("0") + at + token


def _value(value: object) -> str:
    if value is None:
        return "-"
    shown = []
    task = getattr(value, "task", None)
    if isinstance(task, str):
        shown.append(short(task))
    for name in _SHOWN:
        found = getattr(value, name, None)
        if found not in (None, ""):
            shown.append(f"{name}={found}")
    return " ".join(shown) or type(value).__name__
