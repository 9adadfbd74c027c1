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
from regional.domain.runs.run import RegionRun, StopRequest, key_of

MAX_ENDED_RUNS = 10_000
"""Ends of runs that the copy does not know, the newest: the federation has heard the others."""
_BILLABLE = frozenset(meter.name for meter in METERS.values() if meter.billable)
_SOURCE = "by the metering log, since the copy from which this region's store was restored"


@dataclass(slots=True)
class LoggedRun:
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


class LogReplay:
    """Reads the records that the copy lacks, in their order."""

    def __init__(self, runs: Iterable[RegionRun]) -> None:
        self._backup = {run.key: (run.token, run.intervals) for run in runs if run.is_live}
        self._logged = {key: LoggedRun(*known) for key, known in self._backup.items()}
        self._counted: dict[str, set[tuple[Token, int]]] = {}
        self._ended: deque[str] = deque()

    def add(self, record: Mapping[str, Any]) -> None:
        """Note what a record says, if it is of a run."""
        if record["kind"] not in ("run_end", "placement", "usage"):
            return
        token = Token.parse(record["run"])
        task = TaskName(record["project"], record["task"])
        key = key_of(str(task), token.epoch, record["rank"])
        logged = self._logged.setdefault(key, LoggedRun(Token(token.epoch, 0), 0))
        match record["kind"]:
            case "run_end":
                self._add_end(key, logged, record)
            case "placement" if token > logged.token:
                logged.earlier_ms += logged.run_ms
                logged.token, logged.intervals, logged.run_ms = token, 0, 0
                logged.node, logged.placement_ms = record["node"], record["start_ms"]
            case "usage":
                self._add_usage(key, logged, token, record)

    def known_runs(self) -> Mapping[str, LoggedRun]:
        """What was found of the copy's runs, by their keys; nothing where the log says nothing."""
        return {
            key: logged
            for key, known in self._backup.items()
            if (logged := self._logged[key]).outcome or (logged.token, logged.intervals) != known
        }

    def unknown_runs(self) -> Mapping[str, LoggedRun]:
        """The same of runs that came after the copy was made."""
        return {key: logged for key, logged in self._logged.items() if key not in self._backup}

    def _add_end(self, key: str, logged: LoggedRun, record: Mapping[str, Any]) -> None:
        logged.outcome = Outcome(record["outcome"])
        if record.get("failure_class"):
            logged.failure_class = FailureClass(record["failure_class"])
        if key not in self._backup:
            self._counted.pop(key, None)
            self._ended.append(key)
            if len(self._ended) > MAX_ENDED_RUNS:
                self._logged.pop(self._ended.popleft(), None)

    def _add_usage(
        self, key: str, logged: LoggedRun, token: Token, record: Mapping[str, Any]
    ) -> None:
        interval = parse_rid(record["rid"]).interval
        assert interval > 0, "intervals are counted from 1"
        if key in self._backup and (token, interval) <= self._backup[key]:
            return  # pending when the copy was made: the run has it
        if record["meter"] in _BILLABLE:
            meter = record["meter"]
            logged.billed[meter] = logged.billed.get(meter, 0) + record["quantity"]
        logged.metered_until_ms = max(logged.metered_until_ms, record["end_ms"])
        counted = self._counted.setdefault(key, set())
        if (token, interval) in counted:
            return  # each meter of an interval has a record
        counted.add((token, interval))
        if token == logged.token:
            logged.intervals = max(logged.intervals, interval)
            logged.run_ms += record["boot_ms"]
        else:
            logged.earlier_ms += record["boot_ms"]


def apply_log(run: RegionRun, logged: LoggedRun, now_ms: int) -> RegionRun:
    """A run of the copy as the log knows it.

    One that has ended is LOST if its result had outputs, for the log has none: a federation that
    knows its end is not surprised, and one that does not tries again.
    """
    assert run.is_live, "what has ended stays as it is"
    assert run.token <= logged.token, "tokens grow (I4)"
    after = (
        _counted(run, logged) if logged.token == run.token else _apply_new_placement(run, logged)
    )
    if logged.outcome is None:
        return changed(after, revision=run.revision + 1)
    outcome = logged.outcome
    if outcome is Outcome.SUCCEEDED and run.spec.outputs:
        outcome = Outcome.LOST
    return lifecycle.ended(
        changed(after, exit_code=0 if outcome is Outcome.SUCCEEDED else None, is_end_logged=True),
        outcome,
        now_ms,
        cause="region",
        message=f"it ended {logged.outcome.value} {_SOURCE}",
        failure_class=logged.failure_class,
    )


def _counted(run: RegionRun, logged: LoggedRun) -> RegionRun:
    """The same placement, with what was metered of it."""
    assert logged.token == run.token, "another placement counts from 1"
    return changed(
        run,
        intervals=max(run.intervals, logged.intervals),  # it may have told one more meanwhile
        placed_ms=run.placed_ms + logged.run_ms,
        metered_until_ms=max(run.metered_until_ms, logged.metered_until_ms),
        billed=_sum(run.billed, logged.billed),
    )


def _apply_new_placement(run: RegionRun, logged: LoggedRun) -> RegionRun:
    """On the node that had it last, which says whether it still lives.

    Which devices it has there nobody knows, nor where a gang meets: such a run is stopped first.
    """
    assert logged.node, "a placement is on a node"
    can_continue = run.resources.nodes == 1 and not run.resources.devices
    tries = logged.token.sub - run.token.sub - (run.state is RunState.QUEUED)
    retries = max(0, run.local_retries - tries)
    # Not `again`: it may have succeeded before its node hears the order.
    stop = StopRequest(
        outcome=Outcome.LOST, reason=f"it was placed again {_SOURCE}", cause="region"
    )
    return changed(
        run,
        state=RunState.STAGING if can_continue else RunState.STOPPING,
        stop=run.stop if can_continue else run.stop or stop,
        token=logged.token,
        node=logged.node,
        life="",
        machine="",
        devices=(),
        placements=run.placements + logged.token.sub - run.token.sub,
        local_retries=retries,
        placement_ms=logged.placement_ms,
        placed_at="",
        started_ms=logged.placement_ms,
        first_started_ms=run.first_started_ms or run.started_ms or logged.placement_ms,
        done_ms=run.run_ms + logged.earlier_ms,
        placed_ms=logged.run_ms,
        kept_ms=0,
        lost_ms=run.lost_ms + max(0, run.placed_ms - run.kept_ms) + logged.earlier_ms,
        intervals=logged.intervals,
        metered_until_ms=max(run.metered_until_ms, logged.metered_until_ms),
        billed=_sum(run.billed, logged.billed),
        usage_complete=False,
        usage_lost=True,
        unkillable=False,
        wait=None,
    )


def _sum(before: Mapping[str, int], more: Mapping[str, int]) -> Mapping[str, int]:
    return {meter: before.get(meter, 0) + more.get(meter, 0) for meter in {**before, **more}}
