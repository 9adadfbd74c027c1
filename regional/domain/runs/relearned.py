"""What the metering log says of runs that an older copy of the region's store still knows.

After a restore the log comes back from the mirror, the runs do not. The log tells which of them
have ended, where the others were placed last, and what they were billed: enough to go on with what
still lives, and never to bill or end anything twice. Pure functions; must not read the log.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from intertie.metering.rids import parse_rid
from intertie.model.meters import METERS
from intertie.model.names import TaskName
from intertie.model.states import Outcome, RunState
from intertie.model.token import Token
from intertie.values import changed
from regional.domain.runs import run as lifecycle
from regional.domain.runs.run import RegionRun, StopOrder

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


class Relearning:
    """Reads the records that the copy lacks, in their order."""

    def __init__(self, runs: Iterable[RegionRun]) -> None:
        self._found: dict[tuple[str, str, int], tuple[str, Since]] = {}
        self._counted: dict[str, set[tuple[Token, int]]] = {}
        self._copy: dict[str, tuple[Token, int]] = {}
        for run in runs:
            if run.is_live:
                name = (TaskName.parse(run.task).id, str(run.token.epoch), run.rank)
                self._found[name] = (run.key, Since(run.token, run.intervals))
                self._copy[run.key] = (run.token, run.intervals)

    def take(self, record: Mapping[str, Any]) -> None:
        """Note what a record says, if it is of a run that the copy knows."""
        epoch = str(record.get("run", "")).partition(".")[0]
        found = self._found.get((record.get("task", ""), epoch, record.get("rank", 0)))
        if found is None:
            return
        key, since = found
        token = Token.parse(record["run"])
        match record["kind"]:
            case "run_end":
                since.outcome = Outcome(record["outcome"])
            case "placement" if token > since.token:
                since.earlier_ms += since.run_ms
                since.token, since.intervals, since.run_ms = token, 0, 0
                since.node, since.placement_ms = record["node"], record["start_ms"]
            case "usage":
                self._used(key, since, token, record)

    def since(self) -> Mapping[str, Since]:
        """What was found, by the key of the run; of runs of which the log says nothing, nothing."""
        return {
            key: since
            for key, since in self._found.values()
            if since.outcome or (since.token, since.intervals) != self._copy[key]
        }

    def _used(self, key: str, since: Since, token: Token, record: Mapping[str, Any]) -> None:
        interval = parse_rid(record["rid"]).interval
        assert interval > 0, "intervals are counted from 1"
        if (token, interval) <= self._copy[key]:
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

    One that has ended is LOST if it had a result, for the log has no outputs: a federation that
    knows its end is not surprised, and one that does not tries again.
    """
    assert run.is_live, "what has ended stays as it is"
    assert run.token <= since.token, "tokens grow (I4)"
    after = _counted(run, since) if since.token == run.token else _placed_since(run, since)
    if since.outcome is None:
        return changed(after, revision=run.revision + 1)
    has_result = since.outcome is Outcome.SUCCEEDED
    outcome = Outcome.LOST if has_result else since.outcome
    message = f"it ended {since.outcome.value} {_WHY}"
    return lifecycle.ended(after, outcome, now_ms, cause="region", message=message)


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
    stop = StopOrder(
        outcome=Outcome.LOST,
        reason=f"it was placed anew {_WHY}",
        cause="region",
        again=retries > 0 and run.shape.nodes == 1,
    )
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
