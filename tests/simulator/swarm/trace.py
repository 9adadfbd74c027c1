"""Formats history entries as text, one line each."""

from intertie.model.partners import federation_of_task, qualified_project
from intertie.model.pool import Summary
from serverlib.model.agent_session import AgentLease, Heartbeat
from serverlib.model.federation_session import LeaseGrant, LeaseRenew, OfferRelease, RunInventory
from tests.simulator.engine.history import (
    BreakerEvent,
    ClusterHealed,
    Committed,
    Entry,
    FaultEvent,
    FilesChanged,
    InternalError,
    ItemLost,
    MessageRefused,
    MessageSent,
    NodeJoined,
    OfSecondLab,
    ProcessEvent,
    ShardAccessed,
    StoreRestored,
    TaskAcknowledged,
    TasksListed,
    TaskStartable,
)

_ROUTINE = (AgentLease, Heartbeat, LeaseGrant, LeaseRenew, OfferRelease, Summary, RunInventory)
_FIELDS = ("state", "outcome", "phase", "token", "epoch", "region", "node", "accepted", "reason")


def format_entry(entry: Entry) -> str:
    """Format an entry. Return "" for routine entries such as heartbeats."""
    text = _text(entry)
    return f"{entry.at_ms:>8} {text}" if text else ""


def _text(entry: Entry) -> str:  # noqa: C901 - one case per entry
    match entry:
        case Committed():
            rows = [f"{kind} {short_name(key)} {_value(value)}" for kind, key, value in entry.rows]
            relevant = [row for row in rows if not row.startswith(("pending", "sample", "history"))]
            return f"{entry.store} commits " + "; ".join(relevant) if relevant else ""
        case MessageSent(message=message) if isinstance(message, _ROUTINE):
            return ""
        case MessageSent():
            name = type(entry.message).__name__
            return f"{entry.source} -> {entry.target} {name} {_value(entry.message)}"
        case OfSecondLab():
            text = _text(entry.entry)
            return text and f"[second lab] {text}"
        case MessageRefused():
            return f"** {entry.region} refuses to send {type(entry.message).__name__}"
        case ProcessEvent():
            run_name = f"{short_name(entry.task)}@{entry.token}"
            return f"{entry.node}: process {run_name}: {entry.kind}"
        case FilesChanged():
            items = ", ".join(map(str, sorted(entry.items))) or "nothing"
            return f"{entry.region} stores of {short_name(entry.task)}: {items}"
        case ItemLost():
            what = "damaged" if entry.is_damaged else "dropped"
            return f"** {entry.region}: {entry.item} of {short_name(entry.task)} is {what}"
        case FaultEvent():
            phase = "ends" if entry.is_over else "begins"
            other = entry.detail.get("other") or ""
            return f"** {entry.kind} {phase}: {entry.target} {other}".rstrip()
        case ClusterHealed():
            return f"** healed: {', '.join(sorted(entry.nodes))}"
        case TaskStartable():
            return f"** {short_name(entry.task)} can start: {entry.cause}"
        case TaskAcknowledged():
            return f"client: {short_name(entry.task)} is accepted"
        case BreakerEvent():
            return f"{entry.host}: circuit breaker {'opened' if entry.is_open else 'closed'}"
        case InternalError():
            return f"** {entry.host} internal error: {entry.error.splitlines()[0]}"
        case ShardAccessed(kind="acquired" | "fenced", shard=0):
            return f"shards {entry.kind}: {entry.process}, epoch {entry.epoch}"
        case NodeJoined() | ShardAccessed() | StoreRestored() | TasksListed():
            return ""


def short_name(key: str) -> str:
    """Shorten a task name or run key to the end of the task ID and the token."""
    head, at, token = key.partition("@")
    partner = federation_of_task(head) if head.startswith("projects/") else ""
    id_ = head.rpartition("/")[2].rpartition("-")[2].lstrip("0")
    return qualified_project(id_, partner) + at + token


def _value(value: object) -> str:
    if value is None:
        return "-"
    parts = []
    task = getattr(value, "task", None)
    if isinstance(task, str):
        parts.append(short_name(task))
    for name in _FIELDS:
        field = getattr(value, name, None)
        if field not in (None, ""):
            parts.append(f"{name}={field}")
    return " ".join(parts) or type(value).__name__
