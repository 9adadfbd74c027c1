"""I13: a service commits state before it sends a message or acknowledgement that depends on it."""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.run_update import RunUpdate
from intertie.model.states import RunState
from intertie.model.task import Task
from intertie.model.token import Epoch
from regional.domain.runs.run import RegionRank, key_of
from serverlib.model.agent_session import (
    AckRun,
    AckUsage,
    AgentRunUpdate,
    CheckpointVerdict,
    StartRun,
    UsageSample,
)
from serverlib.model.federation_session import AssignAck, LeaseGrant, RunClosed
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, MessageSent, StoreRestored
from tests.simulator.services.messages import VerifiedAssignment


class DurabilityChecker(Checker):
    """Checks each sent message against the contents of the sender's store."""

    invariants = ("I13",)

    def __init__(self, federation: str) -> None:
        super().__init__()
        self._federation = federation
        self._rows: dict[tuple[str, str, str], object] = {}
        self._ends: set[tuple[str, str]] = set()
        self._checks: Mapping[type, Callable[[MessageSent, Any], str]] = {
            VerifiedAssignment: self._check_assignment,
            RunClosed: self._check_close,
            LeaseGrant: self._check_grant,
            AssignAck: self._check_acceptance,
            RunUpdate: self._check_update,
            StartRun: self._check_start,
            AckUsage: self._check_ack,
            AckRun: self._check_ack,
            CheckpointVerdict: self._check_ack,
            UsageSample: self._check_sample,
            AgentRunUpdate: self._check_end,
        }
        """Check for each message type. It describes the state that is missing from the sender's
        store, or returns "" if nothing is missing.
        """

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            StoreRestored: lambda entry: self._on_commit(entry.as_commit),
            **dict.fromkeys(self._checks, self._on_message),
        }

    def _on_commit(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            self._rows[entry.store, kind, key] = value
            if kind == "run" and (value is None or getattr(value, "end", None) is not None):
                self._ends.add((entry.store, key))

    def _on_message(self, entry: MessageSent) -> None:
        missing = self._checks[type(entry.message)](entry, entry.message)
        if missing:
            prefix = f"{entry.source} sent {type(entry.message).__name__}"
            self.fail("I13", entry.at_ms, f"{prefix} before it committed {missing}")

    # --- Messages from the federation ------------------------------------------------------------

    def _check_assignment(self, entry: MessageSent, message: VerifiedAssignment) -> str:
        assignment = message.assignment
        task = self._task(assignment.task)
        is_committed = task is not None and task.epoch >= assignment.epoch
        if task is not None and assignment.preparation:
            is_committed = any(entry.target in run.prepared_in for run in task.runs)
        return (
            ""
            if is_committed
            else f"the assignment of {assignment.task} at epoch {assignment.epoch}"
        )

    def _check_close(self, _: MessageSent, message: RunClosed) -> str:
        task = self._task(message.task)
        run = task.live_run if task is not None else None
        is_live = run is not None and run.token.epoch == message.token.epoch
        return f"the end of {message.task}" if is_live else ""

    def _check_grant(self, entry: MessageSent, message: LeaseGrant) -> str:
        record = self._rows.get((self._federation, "region", entry.target))
        is_committed = getattr(record, "lease_ms", 0) >= message.lease_ms
        return "" if is_committed else f"the lease of {message.lease_ms} ms for {entry.target}"

    # --- Messages from a region ------------------------------------------------------------------

    def _check_acceptance(self, entry: MessageSent, message: AssignAck) -> str:
        is_committed = self._run(entry.source, f"{message.task}@{message.epoch}") is not None
        return "" if is_committed or not message.accepted else f"the acceptance of {message.task}"

    def _check_update(self, entry: MessageSent, message: RunUpdate) -> str:
        ranks = self._ranks(entry.source, message.task, message.token.epoch)
        is_committed = sum(run.revision for run in ranks) >= message.revision
        return "" if is_committed else f"revision {message.revision} of {message.task}"

    def _check_start(self, entry: MessageSent, message: StartRun) -> str:
        run = self._run(entry.source, key_of(message.task, message.token.epoch, message.rank))
        is_committed = run is not None and run.token >= message.token
        return "" if is_committed else f"the placement of {message.task} with token {message.token}"

    def _check_ack(self, entry: MessageSent, message: AckUsage | AckRun | CheckpointVerdict) -> str:
        if isinstance(message, CheckpointVerdict) and not message.committed:
            return ""
        for run in self._ranks(entry.source, message.task, message.token.epoch):
            is_on_node = run.node == entry.target and run.is_live
            if is_on_node and run.token == message.token:
                return _missing_from_row(run, message)
        return ""

    # --- Messages from an agent ------------------------------------------------------------------

    def _check_sample(self, entry: MessageSent, message: UsageSample) -> str:
        key = f"{message.task}@{message.token}/{message.interval:08d}"
        is_committed = not message.boot_ms or (entry.source, "sample", key) in self._rows
        return "" if is_committed else f"sample {key}"

    def _check_end(self, entry: MessageSent, message: AgentRunUpdate) -> str:
        if message.state is not RunState.ENDED or not message.started_ms:
            return ""
        is_committed = (entry.source, f"{message.task}@{message.token}") in self._ends
        return "" if is_committed else f"the end of {message.task}"

    # --- Store lookups ---------------------------------------------------------------------------

    def _task(self, name: str) -> Task | None:
        id_ = name.rpartition("/")[2]
        row = self._rows.get((self._federation, "done", id_))
        row = row or self._rows.get((self._federation, "task", id_))
        return row if isinstance(row, Task) else None

    def _ranks(self, region: str, task: str, epoch: Epoch) -> list[RegionRank]:
        """Return the rows of all ranks of a run."""
        head = self._run(region, key_of(task, epoch))
        keys = [key_of(task, epoch, rank) for rank in range(head.resources.nodes if head else 0)]
        return [run for key in keys if (run := self._run(region, key)) is not None]

    def _run(self, region: str, key: str) -> RegionRank | None:
        row = self._rows.get((region, "run", key)) or self._rows.get((region, "done", key))
        return row if isinstance(row, RegionRank) else None


def _missing_from_row(run: RegionRank, ack: AckUsage | AckRun | CheckpointVerdict) -> str:
    """Describe the acknowledged state that is missing from an active run's row, or return ""."""
    match ack:
        case AckUsage(interval=interval):
            return f"interval {interval} of {run.key}" if run.placement.intervals < interval else ""
        case CheckpointVerdict(token=token, step=step):
            ref = run.checkpoint
            is_older = ref is None or (ref.token, ref.step) < (token, step)
            return f"the checkpoint of step {step} of {run.key}" if is_older else ""
        case _:
            return f"the end of {run.key}"
