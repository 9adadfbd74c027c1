"""What the metering log says of runs since an older copy of the region's store was made.

After a restore the log comes back from the mirror, the runs do not. The log tells which of them
have ended, where the others were placed last, and what they were billed: enough to go on with what
still lives, and never to bill or end anything twice. Pure functions; must not read the log.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from intertie.metering.rids import parse_rid
from intertie.model.meters import METERS
from intertie.model.names import TaskName
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.model.token import Token
from intertie.values import changed
from regional.domain.runs import run as lifecycle
from regional.domain.runs.run import RegionRun, StopOrder, key_of

KEPT_ENDS = 10_000
"""Ends of runs that the copy does not know, the newest: the federation has heard the others."""
_BILLABLE = frozenset(meter.name for meter in METERS.values() if meter.billable)
_WHY = "by the metering log, since the copy from which this region's store was restored"


@dataclass(slots=True)
class Since:
    """What became of one rank after the copy was made; instants in UTC ms.

    `token`, `intervals` and `run_ms` are of its newest placement, `earlier_ms` of those between.
    """

    token: Token
    intervals: int
    node: str = ""
    placement_ms: int = 0
    run_ms: int = 0
    earlier_ms: int = 0
    metered_until_ms: int = 0
    billed: dict[str, int] = field(default_factory=dict)
    outcome: Outcome | None = None
    failure_class: FailureClass | None = None


class Relearning:
    """Reads the records that the copy lacks, in their order."""

    def __init__(self, runs: Iterable[RegionRun]) -> None:
        self._copy = {run.key: (run.token, run.intervals) for run in runs if run.is_live}
        self._found = {key: Since(*known) for key, known in self._copy.items()}
        self._counted: dict[str, set[tuple[Token, int]]] = {}
        self._ended: deque[str] = deque()

    def take(self, record: Mapping[str, Any]) -> None:
        """Note what a record says, if it is of a run."""
        if record["kind"] not in ("run_end", "placement", "usage"):
            return
        token = Token.parse(record["run"])
        task = TaskName(record["project"], record["task"])
        key = key_of(str(task), token.epoch, record["rank"])
        since = self._found.setdefault(key, Since(Token(token.epoch, 0), 0))
        match record["kind"]:
            case "run_end":
                self._end(key, since, record)
            case "placement" if token > since.token:
                since.earlier_ms += since.run_ms
                since.token, since.intervals, since.run_ms = token, 0, 0
                since.node, since.placement_ms = record["node"], record["start_ms"]
            case "usage":
                self._used(key, since, token, record)

    def since(self) -> Mapping[str, Since]:
        """What was found of the copy's runs, by their keys; nothing where the log says nothing."""
        return {
            key: since
            for key, known in self._copy.items()
            if (since := self._found[key]).outcome or (since.token, since.intervals) != known
        }

    def others(self) -> Mapping[str, Since]:
        """The same of runs that came after the copy was made."""
        return {key: since for key, since in self._found.items() if key not in self._copy}

    def _end(self, key: str, since: Since, record: Mapping[str, Any]) -> None:
        since.outcome = Outcome(record["outcome"])
        if record.get("failure_class"):
            since.failure_class = FailureClass(record["failure_class"])
        if key not in self._copy:
            self._counted.pop(key, None)
            self._ended.append(key)
            if len(self._ended) > KEPT_ENDS:
                self._found.pop(self._ended.popleft(), None)

    def _used(self, key: str, since: Since, token: Token, record: Mapping[str, Any]) -> None:
        interval = parse_rid(record["rid"]).interval
        assert interval > 0, "intervals are counted from 1"
        if key in self._copy and (token, interval) <= self._copy[key]:
            return  # pending when the copy was made: the run has it
        if record["meter"] in _BILLABLE:
            meter = record["meter"]
            since.billed[meter] = since.billed.get(meter, 0) + record["quantity"]
        since.metered_until_ms = max(since.metered_until_ms, record["end_ms"])
        counted = self._counted.setdefault(key, set())
        if (token, interval) in counted:
            return  # each meter of an interval has a record
        counted.add((token, interval))
        if token == since.token:
            since.intervals = max(since.intervals, interval)
            since.run_ms += record["boot_ms"]
        else:
            since.earlier_ms += record["boot_ms"]


def relearned(run: RegionRun, since: Since, now_ms: int) -> RegionRun:
    """A run of the copy as the log knows it.

    One that has ended is LOST if its result had outputs, for the log has none: a federation that
    knows its end is not surprised, and one that does not tries again.
    """
    assert run.is_live, "what has ended stays as it is"
    assert run.token <= since.token, "tokens grow (I4)"
    after = _counted(run, since) if since.token == run.token else _placed_since(run, since)
    if since.outcome is None:
        return changed(after, revision=run.revision + 1)
    outcome = since.outcome
    if outcome is Outcome.SUCCEEDED and run.spec.outputs:
        outcome = Outcome.LOST
    return lifecycle.ended(
        changed(after, exit_code=0 if outcome is Outcome.SUCCEEDED else None, is_end_logged=True),
        outcome,
        now_ms,
        cause="region",
        message=f"it ended {since.outcome.value} {_WHY}",
        failure_class=since.failure_class,
    )


def _counted(run: RegionRun, since: Since) -> RegionRun:
    """The same placement, with what was metered of it."""
    assert since.token == run.token, "another placement counts from 1"
    return changed(
        run,
        intervals=max(run.intervals, since.intervals),  # it may have told one more meanwhile
        placed_ms=run.placed_ms + since.run_ms,
        metered_until_ms=max(run.metered_until_ms, since.metered_until_ms),
        billed=_sum(run.billed, since.billed),
    )


def _placed_since(run: RegionRun, since: Since) -> RegionRun:
    """On the node that had it last, which says whether it still lives.

    Which devices it has there nobody knows, nor where a gang meets: such a run is stopped first.
    """
    assert since.node, "a placement is on a node"
    goes_on = run.shape.nodes == 1 and not run.shape.devices
    tries = since.token.sub - run.token.sub - (run.state is RunState.QUEUED)
    retries = max(0, run.local_retries - tries)
    # Not `again`: it may have succeeded before its node hears the order.
    stop = StopOrder(outcome=Outcome.LOST, reason=f"it was placed again {_WHY}", cause="region")
    return changed(
        run,
        state=RunState.STAGING if goes_on else RunState.STOPPING,
        stop=run.stop if goes_on else run.stop or stop,
        token=since.token,
        node=since.node,
        life="",
        machine="",
        devices=(),
        placements=run.placements + since.token.sub - run.token.sub,
        local_retries=retries,
        placement_ms=since.placement_ms,
        placed_at="",
        started_ms=since.placement_ms,
        first_started_ms=run.first_started_ms or run.started_ms or since.placement_ms,
        done_ms=run.run_ms + since.earlier_ms,
        placed_ms=since.run_ms,
        kept_ms=0,
        lost_ms=run.lost_ms + max(0, run.placed_ms - run.kept_ms) + since.earlier_ms,
        intervals=since.intervals,
        metered_until_ms=max(run.metered_until_ms, since.metered_until_ms),
        billed=_sum(run.billed, since.billed),
        usage_complete=False,
        usage_lost=True,
        unkillable=False,
        wait=None,
    )


def _sum(before: Mapping[str, int], more: Mapping[str, int]) -> Mapping[str, int]:
    return {meter: before.get(meter, 0) + more.get(meter, 0) for meter in {**before, **more}}
