"""Reconstruct runs from the metering log records that are newer than a restored backup.

The log can be fetched back from the federation's mirror, but the runs cannot. The log shows which
runs have ended, where the others were last placed, and what was billed. That is enough to continue
the live runs without billing or ending anything twice.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from intertie.base.values import changed
from intertie.model.meters import METERS
from intertie.model.names import TaskName
from intertie.model.partners import OWN_FEDERATION, federation_of, qualified_project
from intertie.model.states import FailureClass, Outcome, Party, RunState
from intertie.model.token import Token
from regional.domain.runs import lifecycle
from regional.domain.runs.classify import Cause
from regional.domain.runs.run import RegionRank, StopIntent, UsageInterval, key_of
from serverlib.metering.record_ids import parse_rid

MAX_ENDED_RUNS = 10_000
"""How many of the latest ended runs outside the backup are kept. The federation has the rest."""
_BILLABLE = frozenset(meter.name for meter in METERS.values() if meter.billable)
_AFTER_BACKUP = "after the backup from which this region was restored"


@dataclass(slots=True)
class LoggedRun:
    """What the log shows about one rank since the backup. Timestamps are UTC milliseconds.

    `token`, `intervals` and `run_ms` describe its newest placement. `earlier_ms` is the run time of
    the placements between the backup and that one. `overhead_ms` is a part of `run_ms`.
    """

    token: Token
    intervals: int
    node: str = ""
    placement_ms: int = 0
    run_ms: int = 0
    overhead_ms: int = 0
    overhead_intervals: int = 0
    last_sample: int = 0
    earlier_ms: int = 0
    metered_until_ms: int = 0
    billed: dict[str, int] = field(default_factory=dict)
    outcome: Outcome | None = None
    failure_class: FailureClass | None = None


class LogReplay:
    """Accumulates the records that the backup lacks. Add them in log order.

    Args:
        runs: The runs in the backup.
        federation: The federation whose log it is. The runs of other federations are ignored.
        nodes: The IDs of the known nodes, by the names that this log has for them.
    """

    def __init__(
        self,
        runs: Iterable[RegionRank],
        federation: str = OWN_FEDERATION,
        nodes: Mapping[str, str] | None = None,
    ) -> None:
        self._nodes = nodes or {}
        self._federation = federation
        self._backup = {
            run.key: run for run in runs if run.is_live and federation_of(run.project) == federation
        }
        self._logged = {key: LoggedRun(*_position(run)) for key, run in self._backup.items()}
        self._counted: dict[str, set[tuple[Token, int]]] = {}
        self._ended: deque[str] = deque()
        self.metered_until_ms: dict[str, int] = {}
        """The end of the last usage interval on each node, in UTC."""

    def add(self, record: Mapping[str, Any]) -> None:
        """Apply one record. Records that are not about a run are ignored."""
        if record["kind"] not in ("run_end", "placement", "usage"):
            return
        record = {**record, "node": self._nodes.get(record["node"], record["node"])}
        token = Token.parse(record["run"])
        task = TaskName(qualified_project(record["project"], self._federation), record["task"])
        key = key_of(str(task), token.epoch, record["rank"])
        logged = self._logged.setdefault(key, LoggedRun(Token(token.epoch, 0), 0))
        match record["kind"]:
            case "run_end":
                self._add_end(key, logged, record)
            case "placement" if token > logged.token:
                logged.earlier_ms += logged.run_ms
                logged.token = token
                logged.intervals = 0
                logged.last_sample = 0
                logged.run_ms = 0
                logged.overhead_ms = 0
                logged.node, logged.placement_ms = record["node"], record["start_ms"]
            case "usage":
                self._add_usage(key, logged, token, record)

    def known_runs(self) -> Mapping[str, LoggedRun]:
        """Return the runs of the backup that have changed according to the log, by key."""
        return {
            key: logged
            for key, run in self._backup.items()
            if (logged := self._logged[key]) != LoggedRun(*_position(run))
        }

    def unknown_runs(self) -> Mapping[str, LoggedRun]:
        """Return the runs that were accepted after the backup, by key."""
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
        run, last_sample = self._backup.get(key), record.get("last_sample", interval)
        if run is not None and _has_recorded(run, token, interval, last_sample):
            return  # The record was pending at the backup, so the run already includes it.
        if record["meter"] in _BILLABLE:
            meter = record["meter"]
            logged.billed[meter] = logged.billed.get(meter, 0) + record["quantity"]
        logged.metered_until_ms = max(logged.metered_until_ms, record["end_ms"])
        until_ms = self.metered_until_ms.get(record["node"], 0)
        self.metered_until_ms[record["node"]] = max(until_ms, record["end_ms"])
        counted = self._counted.setdefault(key, set())
        if (token, interval) in counted:
            return  # An interval has one record per meter.
        counted.add((token, interval))
        if run is not None and (token, interval) == _position(run):
            part = run.placement.usage  # The backup has already counted this part of the interval.
            logged.run_ms -= part.boot_ms
            for meter in sorted(_BILLABLE & part.quantities.keys()):
                logged.billed[meter] = logged.billed.get(meter, 0) - part.quantities[meter]
        if not token.sub:
            logged.overhead_intervals = max(logged.overhead_intervals, interval)
            logged.overhead_ms += record["boot_ms"]
            logged.run_ms += record["boot_ms"]
        elif token == logged.token:
            logged.intervals = max(logged.intervals, interval)
            logged.last_sample = max(logged.last_sample, last_sample)
            logged.run_ms += record["boot_ms"]
        else:
            logged.earlier_ms += record["boot_ms"]


def _position(run: RegionRank) -> tuple[Token, int]:
    return run.token, run.placement.usage.number


def _has_recorded(run: RegionRank, token: Token, interval: int, last_sample: int) -> bool:
    if not token.sub:  # Overhead has its own intervals, over all placements.
        return interval <= run.billing.overhead_intervals
    if (token, interval) == _position(run):
        return not run.placement.usage.is_open and last_sample == run.placement.intervals
    return (token, interval) < _position(run)


def apply_log(run: RegionRank, logged: LoggedRun, now_ms: int) -> RegionRank:
    """Return a restored run, updated from the log.

    The log has no outputs, so a successful run that declares outputs becomes LOST. A federation
    that already has the result ignores this; otherwise it retries the task.
    """
    assert run.is_live, "an ended run does not change"
    assert run.token <= logged.token, "tokens never decrease (docs/internals/guarantees.md, I4)"
    # The node may have reported another interval during the replay.
    if logged.last_sample and (logged.token, logged.intervals) >= _position(run):
        usage = UsageInterval(number=logged.intervals)
        run = run.with_placement(intervals=logged.last_sample, usage=usage)
        run = run.with_billing(metered_until_ms=logged.metered_until_ms)
    after = _with_placement(run, logged).with_billing(
        metered_until_ms=max(run.billing.metered_until_ms, logged.metered_until_ms),
        overhead_intervals=max(run.billing.overhead_intervals, logged.overhead_intervals),
        billed=_sum(run.billing.billed, logged.billed),
    )
    if logged.outcome is None:
        return after.revised()
    outcome = logged.outcome
    if outcome is Outcome.SUCCEEDED and run.spec.outputs:
        outcome = Outcome.LOST
    after = after.with_result(exit_code=0 if outcome is Outcome.SUCCEEDED else None)
    summary = f"it ended {logged.outcome.value} {_AFTER_BACKUP}"
    cause = Cause(outcome, logged.failure_class, Party.REGION, summary)
    return lifecycle.end(after.with_restore(is_end_logged=True), cause, now_ms)


def _with_placement(run: RegionRank, logged: LoggedRun) -> RegionRank:
    """Update the current placement, or replace it with the newer one from the log.

    The log has neither device indices nor a rendezvous address, so a newer placement that needs
    them is stopped.
    """
    placement, billing = run.placement, run.billing
    if logged.token == run.token:
        return run.with_placement(
            run_ms=placement.run_ms + logged.run_ms,
            overhead_ms=placement.overhead_ms + logged.overhead_ms,
        )
    assert logged.node, "a placement has a node"
    can_continue = run.resources.nodes == 1 and not run.resources.devices
    new_placements = logged.token.sub - run.token.sub
    retries_used = new_placements - (run.state is RunState.QUEUED)
    # No requeue: the run may succeed before its node gets the stop command.
    reason = f"it was placed again {_AFTER_BACKUP}"
    stop = StopIntent(outcome=Outcome.LOST, reason=reason, cause=Party.REGION)
    billing = billing.with_earlier(placement)
    return changed(
        run,
        state=RunState.STAGING if can_continue else RunState.STOPPING,
        stop=run.stop if can_continue else run.stop or stop,
        token=logged.token,
        wait=None,
        conditions=(),
        progress=None,
        placement=changed(
            placement,
            node=logged.node,
            incarnation="",
            machine="",
            devices=(),
            device_uuids=(),
            created_ms=logged.placement_ms,
            created_boot_time="",
            started_ms=logged.placement_ms,
            staging_ms=0,
            run_ms=logged.run_ms,
            overhead_ms=logged.overhead_ms,
            checkpointed_ms=0,
            intervals=logged.last_sample,
            usage=UsageInterval(number=logged.intervals),
            usage_complete=False,
            unkillable=False,
            exited=False,
            is_end_deferred=False,
            pinned=None,
        ),
        attempts=changed(
            run.attempts,
            count=run.attempts.count + new_placements,
            retries_left=max(0, run.attempts.retries_left - retries_used),
        ),
        billing=changed(
            billing,
            first_started_ms=(
                billing.first_started_ms or placement.started_ms or logged.placement_ms
            ),
            earlier_run_ms=billing.earlier_run_ms + logged.earlier_ms,
            lost_ms=billing.lost_ms + logged.earlier_ms,
            usage_lost=True,
        ),
    )


def _sum(before: Mapping[str, int], more: Mapping[str, int]) -> Mapping[str, int]:
    return {meter: before.get(meter, 0) + more.get(meter, 0) for meter in {**before, **more}}
