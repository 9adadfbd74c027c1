"""Validate JSON requests and convert them to events for the run table."""

from edge_agent.supervisor.domain.events import (
    AdmittedSpec,
    Extend,
    PlacementKey,
    Purge,
    Shorten,
    StartRequested,
    StopRequested,
    StopScheduled,
    TimeoutChanged,
)
from edge_agent.supervisor.protocol import INVALID_ARGUMENT, Body, ProtocolError
from edge_agent.supervisor.spec import (
    MAX_MS,
    StartSpec,
    read_int,
    read_run,
    read_start,
    read_stop,
    read_text,
    read_token,
)

READS = ("hello", "list", "status", "usage", "processes")
"""Operations that only read committed state. All others change the table."""


def read_key(body: Body) -> PlacementKey:
    """Parse the run name and token of a request."""
    return PlacementKey(read_run(body), read_token(body))


def parse_start(body: Body, tag: int, mark: str) -> tuple[StartRequested, StartSpec]:
    """Parse a start request into the table's event and the full spec for the spawn."""
    spec = read_start(body)
    return StartRequested(AdmittedSpec.of(spec, mark), tag), spec


def parse_change(
    op: str, body: Body, tag: int
) -> Extend | Shorten | StopRequested | StopScheduled | TimeoutChanged | Purge:
    """Parse a stop, schedule, timeout, purge, shorten or extend request."""
    if op == "stop":
        return StopRequested(read_stop(body), tag)
    if op == "schedule":
        term_at = read_int(body, "term_boot_ns")
        return StopScheduled(read_key(body), term_at, read_int(body, "kill_boot_ns"), tag)
    if op == "timeout":
        return TimeoutChanged(read_key(body), read_int(body, "timeout_ms", maximum=MAX_MS), tag)
    if op == "purge":
        return Purge(read_key(body), tag)
    if op == "shorten":
        return Shorten(_deadlines(body), tag)
    assert op == "extend", op
    return Extend(
        deadline_boot_ns=read_int(body, "deadline_boot_ns", minimum=1),
        boot_id=read_text(body, "boot_id", maximum=64),
        runs=_runs(body),
        tag=tag,
    )


def _deadlines(body: Body) -> dict[str, int]:
    by_name = body.get("deadlines_boot_ns")
    if not isinstance(by_name, dict):
        raise ProtocolError(INVALID_ARGUMENT, "expected a time for each run", "deadlines_boot_ns")
    return {read_run({"run": name}): read_int(by_name, name, minimum=1) for name in by_name}


def _runs(body: Body) -> frozenset[str] | None:
    names = body.get("runs")
    if names is None:
        return None
    if not isinstance(names, list):
        raise ProtocolError(INVALID_ARGUMENT, "expected a list of run names or null", "runs")
    return frozenset(read_run({"run": name}) for name in names)
