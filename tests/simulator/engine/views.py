"""The history of a region that serves two federations, as each of them would record it alone.

A view has only the runs of one federation, under the names that they have there. So the checkers
need to know nothing of partners, and equal names in the two federations do not confuse them.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from intertie.base.values import changed
from intertie.model.partners import (
    OWN_FEDERATION,
    federation_of_task,
    unqualified_project,
    unqualified_task,
)
from regional.domain.rows import (
    PENDING,
    POLICY,
    RESTORED,
    federation_of_key,
    federation_of_pending,
    pending_key,
)
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import PrepareRun
from tests.simulator.engine.disk import Rows
from tests.simulator.engine.history import (
    BreakerEvent,
    Committed,
    Entry,
    FaultEvent,
    MessageSent,
    NodeJoined,
    ProcessEvent,
    StoreRestored,
)

_FAULTS_OF_ONE_MEMBERSHIP = frozenset(
    {"stale_leader", "failing_copies", "full_store", "damaged_files"}
)


def is_fault_of_membership(kind: str) -> bool:
    """Return whether a kind of fault of a region concerns only one of its federations."""
    return kind in _FAULTS_OF_ONE_MEMBERSHIP


def rows_of(federation: str, rows: Rows) -> Rows:
    """Return the rows of a region or a node that concern a federation, with its names."""
    return list(_rows_of(federation, rows))


def _rows_of(federation: str, rows: Rows) -> Iterator[tuple[str, str, object]]:
    for kind, key, value in rows:
        if kind == PENDING:
            if federation_of_pending(key) == federation:
                yield kind, key.removeprefix(pending_key("", federation)), value
        elif kind in (POLICY, RESTORED):
            if federation_of_key(key) == federation:
                yield kind, key, value
        elif not key.startswith("projects/"):
            yield kind, key, value
        elif federation_of_task(key) == federation:
            is_renamed = federation and isinstance(value, RegionRank)
            yield kind, unqualified_task(key), _unqualified_rank(value) if is_renamed else value


def _unqualified_rank(rank: Any) -> object:
    return changed(
        rank, task=unqualified_task(rank.task), project=unqualified_project(rank.project)
    )


class RegionView:
    """What one federation sees of a region.

    Args:
        federation: What the region calls that federation.
        region: The region's ID in its own federation.
        alias: Its ID in that federation.
        nodes: The IDs of its nodes.
    """

    def __init__(self, federation: str, region: str, alias: str, nodes: Sequence[str]) -> None:
        self._federation = federation
        self._names = {region: alias, **{node: node for node in nodes}}

    def project(self, entry: Entry) -> Entry | None:
        """Return an entry of the region's own federation as this one sees it, or None."""
        names = self._names
        match entry:
            case Committed(store=store) if store in names:
                rows = rows_of(self._federation, entry.rows)
                return Committed(entry.at_ms, names[store], rows, list(self._facts(entry.events)))
            case StoreRestored(host=host) if host in names:
                return StoreRestored(
                    entry.at_ms, names[host], rows_of(self._federation, entry.rows)
                )
            case MessageSent(source=source, target=target) if source in names and target in names:
                message = self._about_own_task(entry.message)
                if message is None:
                    return None
                return MessageSent(entry.at_ms, names[source], names[target], message)
            case ProcessEvent(region=region) | NodeJoined(region=region) if region in names:
                process: Entry | None = self._about_own_task(changed(entry, region=names[region]))
                return process
            case BreakerEvent(host=host) if host in names:
                return changed(entry, host=names[host])
            case FaultEvent() if self._is_shared(entry):
                other = names.get(str(entry.detail.get("other")), "")
                return changed(
                    entry, target=names[entry.target], detail={**entry.detail, "other": other}
                )
        return entry if self._federation == OWN_FEDERATION else None

    def _is_shared(self, fault: FaultEvent) -> bool:
        hosts = {fault.target, fault.detail.get("other") or fault.target}
        return hosts <= self._names.keys() and not is_fault_of_membership(fault.kind)

    def _about_own_task(self, value: Any) -> Any:
        """Return a value with the task's own name, or None if it is another federation's task."""
        if isinstance(value, PrepareRun):
            command = self._about_own_task(value.command)
            return None if command is None else changed(value, command=command)
        task = getattr(value, "task", "")
        if not task:
            return value
        if federation_of_task(task) != self._federation:
            return None
        return changed(value, task=unqualified_task(task))

    def _facts(self, events: Sequence[object]) -> Iterator[object]:
        for event in events:
            if not isinstance(event, dict) or "task" not in event:
                yield event
            elif federation_of_task(event["task"]) == self._federation:
                yield {**event, "task": unqualified_task(event["task"])}
