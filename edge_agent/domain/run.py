"""The node's record of a run, and pure functions that change it.

The journal stores what the supervisor cannot report again: the start command, the stop reason, the
usage samples and the result.
"""

import re
from collections.abc import Mapping
from enum import StrEnum

from edge_agent.domain.events import RunKey
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value, changed, field
from intertie.model.failure import Diagnosis
from intertie.model.run_conditions import NODE_KINDS, ConditionKind, RunCondition, with_conditions
from intertie.model.run_record import InstalledSoftware
from intertie.model.secrets import secret_names
from intertie.model.states import Outcome, RunState
from intertie.model.task import OutputTree, StoredFile
from intertie.model.token import Token
from serverlib.model.agent_session import AgentRunUpdate, CheckpointOffer, StartRun
from serverlib.model.evidence import Evidence

MAX_MESSAGE_CHARS = 2_000
_HARMLESS = frozenset({Evidence.LEFTOVERS, Evidence.THREADS, Evidence.UNKILLABLE})
"""With these, the region lets exit code 0 succeed, so the node must collect the whole result.

A process that never dies also has LOST. With UNKILLABLE alone, it has only died late.
"""


class Phase(StrEnum):
    """The phase of a run on its node.

    - STAGING: accepted; its files and checkpoint are being downloaded.
    - STARTING: sent to the supervisor, or waiting for the other ranks of its gang, a heartbeat
      acknowledgement or a lease.
    - RUNNING: the supervisor has executed the program.
    - STOPPING: a stop was requested.
    - COLLECTING: all processes are verified dead; outputs and logs are being uploaded.
    - ENDED: reported to the region until it acknowledges, then deleted.
    """

    STAGING = "STAGING"
    STARTING = "STARTING"
    RUNNING = "RUNNING"
    STOPPING = "STOPPING"
    COLLECTING = "COLLECTING"
    ENDED = "ENDED"


TRANSITIONS: Mapping[Phase, frozenset[Phase]] = {
    Phase.STAGING: frozenset({Phase.STARTING, Phase.ENDED}),
    Phase.STARTING: frozenset({Phase.RUNNING, Phase.STOPPING, Phase.COLLECTING, Phase.ENDED}),
    Phase.RUNNING: frozenset({Phase.STOPPING, Phase.COLLECTING, Phase.ENDED}),
    Phase.STOPPING: frozenset({Phase.COLLECTING, Phase.ENDED}),
    Phase.COLLECTING: frozenset({Phase.ENDED}),
    Phase.ENDED: frozenset(),
}

REPORTED_STATE: Mapping[Phase, RunState] = {
    Phase.STAGING: RunState.STAGING,
    Phase.STARTING: RunState.STARTING,
    Phase.RUNNING: RunState.RUNNING,
    Phase.STOPPING: RunState.STOPPING,
    Phase.COLLECTING: RunState.STOPPING,
    Phase.ENDED: RunState.ENDED,
}
"""The state that is reported to the region. A run is ENDED only after it has been collected."""


class Stop(Value, frozen=True, kw_only=True):
    """Why a run is being stopped."""

    outcome: Outcome
    reason: str
    notice_ms: int
    limit: Evidence | None = None
    """The evidence, if the agent stops the run for a limit or an internal error."""
    by_node: bool = False
    """Whether the node preempts the run on its own. Only the evidence then tells the region."""

    @property
    def evidence(self) -> Mapping[Evidence, str]:
        """The evidence for a run that this stop ends before it has a process."""
        name = Evidence.SUPERSEDED if self.outcome is Outcome.SUPERSEDED else Evidence.STOPPED
        evidence = {name: self.reason or "1"}
        if self.limit:
            evidence[self.limit] = self.reason
        if self.by_node:
            evidence[Evidence.PREEMPTED] = self.reason
        return evidence


class End(Value, frozen=True, kw_only=True):
    """How a run ended. `run_ms` is measured on the boot clock, and `at_ms` is UTC."""

    at_ms: int
    run_ms: int
    exit_code: int | None = None
    signal: int = 0
    evidence: Mapping[Evidence, str] = field(default_factory=dict)
    message: str = ""
    outputs: tuple[OutputTree, ...] = ()
    unmatched_outputs: tuple[int, ...] = ()
    logs: tuple[StoredFile, ...] = ()
    diagnosis: Diagnosis | None = None
    log_bytes: int = 0

    @property
    def succeeded(self) -> bool:
        """Whether the exit code is 0 and no evidence indicates a failure."""
        return self.exit_code == 0 and self.evidence.keys() <= _HARMLESS


class NodeRun(Value, frozen=True, kw_only=True):
    """One run on this node.

    `slot` determines its user ID and port. `supervisor` is the incarnation that may start it.
    `sampled_ms` and `sampled_cpu_ms` are the totals of the first `intervals` usage samples.

    A run's timestamps are its UTC start time plus elapsed boot-clock time. A step of the wall clock
    therefore cannot stretch, shorten or repeat an interval.
    """

    key: RunKey
    n: int
    slot: int
    is_move: bool
    checkpoint_interval_ms: int
    phase: Phase
    supervisor: str = ""
    pid: int = 0
    boot_id: str = ""
    started_ns: int = 0
    started_ms: int = 0
    resumed_step: int = 0
    restore_bytes_per_s: int = 0
    fetch_rates: Mapping[str, int] = field(default_factory=dict)
    image_digest: str = ""
    pins: Mapping[str, str] = field(default_factory=dict)
    software: InstalledSoftware | None = None
    stop: Stop | None = None
    end: End | None = None
    intervals: int = 0
    sampled_ms: int = 0
    sampled_cpu_ms: int = 0
    offer: CheckpointOffer | None = None
    """The newest checkpoint that was offered."""
    stall: Diagnosis | None = None
    is_overdue: bool = False
    """Whether `stall` has lasted for the task's hang timeout."""
    conditions: tuple[RunCondition, ...] = ()
    idle_timeout_ms: int | None = None
    """Replaces `workspace.idle_timeout` of the start command."""
    update_number: int = 0
    """The number of the latest `SetTimeLimit`."""
    needs_launch: bool = False
    """Whether the region has yet to confirm that all ranks of the gang have staged."""
    term_at_ns: int | None = None
    kill_at_ns: int = 0
    """When a scheduled stop sends SIGTERM and SIGKILL, on the boot clock. 0 if withdrawn."""

    @property
    def awaits_launch(self) -> bool:
        """Whether the run has staged, and waits for the other ranks."""
        return self.needs_launch and self.phase is Phase.STARTING

    @property
    def is_live(self) -> bool:
        """Whether the run has a process or may still get one."""
        return self.phase not in (Phase.COLLECTING, Phase.ENDED)

    @property
    def saved_step(self) -> int:
        """The newest checkpoint step that was restored or offered."""
        return max(self.resumed_step, self.offer.step if self.offer is not None else 0)

    def ran_ms(self, at_ns: int) -> int:
        """Return the run time up to `at_ns`, which must be from the boot that started the run."""
        return max(0, at_ns - self.started_ns) // NS_PER_MS if self.started_ns else 0


def reportable(text: str) -> str:
    """Return a text that the journal and the protocol accept, even if it quotes a task's files."""
    text = text.encode(errors="backslashreplace").decode().replace("\0", "\\x00")
    return text if len(text) <= MAX_MESSAGE_CHARS else f"{text[: MAX_MESSAGE_CHARS - 3]}..."


def with_end(run: NodeRun, end: End) -> NodeRun:
    """Return the run with its result. A text that cannot be stored would fail every commit."""
    evidence = {name: reportable(text) for name, text in end.evidence.items()}
    return changed(run, end=changed(end, evidence=evidence, message=reportable(end.message)))


def with_condition(run: NodeRun, kind: ConditionKind, is_true: bool, detail: str = "") -> NodeRun:
    """Return the run with one kind of condition set or cleared."""
    assert kind in NODE_KINDS, f"a node may not report {kind}"
    new = [RunCondition(kind=kind, detail=reportable(detail))] if is_true else []
    return changed(run, conditions=with_conditions(run.conditions, {kind}, new))


def after_boot(run: NodeRun, boot_id: str) -> NodeRun:
    """Remove the `unkillable` evidence from a run of an earlier boot.

    A reboot proves that the processes are dead. Otherwise the region would wait forever.
    """
    end = run.end
    if end is None or run.boot_id in ("", boot_id) or Evidence.UNKILLABLE not in end.evidence:
        return run
    evidence = {name: value for name, value in end.evidence.items() if name != Evidence.UNKILLABLE}
    return changed(run, end=changed(end, evidence=evidence))


def needs_pip(command: StartRun) -> bool:
    """Return whether a run gets a writable environment with pip.

    Other runs keep the `sys.prefix` of their packages, where some of them look for their libraries.
    """
    if command.workspace is not None or command.execution.setup:
        return True
    pip_command = r"\bpip3? (install|freeze|list|show|check|download|wheel|-)"
    return re.search(pip_command, " ".join(command.execution.command)) is not None


def new_run(command: StartRun, slot: int, supervisor: str) -> NodeRun:
    """Create the record of an accepted run. It skips STAGING if it has no files or checkpoint."""
    nothing_to_stage = not command.execution.files and command.checkpoint is None
    nothing_to_stage &= not (command.data or command.model_weights or command.execution.caches)
    nothing_to_stage &= not (command.exports or command.checkpoint_uri)
    nothing_to_stage &= not secret_names(command.execution)
    nothing_to_stage &= not command.execution.image and command.execution.python is None
    nothing_to_stage &= not (needs_pip(command) or command.allow_submit)
    return NodeRun(
        key=RunKey(command.task, command.token),
        n=command.run,
        slot=slot,
        supervisor=supervisor,
        is_move=command.is_move,
        checkpoint_interval_ms=command.checkpoint_interval_ms,
        needs_launch=command.awaits_launch,
        phase=Phase.STARTING if nothing_to_stage else Phase.STAGING,
    )


def transition(run: NodeRun, phase: Phase, **changes: object) -> NodeRun:
    """Return the run in a new phase. The transition must be in `TRANSITIONS`."""
    assert phase in TRANSITIONS[run.phase], f"{run.key}: {run.phase} -> {phase}"
    assert run.end is None or phase is Phase.ENDED, f"{run.key} has already ended"
    return changed(run, phase=phase, **changes)


def run_update(run: NodeRun) -> AgentRunUpdate:
    """Build the status update for the region."""
    end = run.end if run.phase is Phase.ENDED else None
    if end is None:
        return AgentRunUpdate(
            task=run.key.task,
            token=run.key.token,
            state=RunState.STAGING if run.awaits_launch else REPORTED_STATE[run.phase],
            pid=run.pid,
            started_ms=run.started_ms,
            resumed_step=run.resumed_step,
            restore_bytes_per_s=run.restore_bytes_per_s,
            fetch_rates=run.fetch_rates,
            image_digest=run.image_digest,
            pins=run.pins,
            software=run.software,
            diagnosis=run.stall,
            conditions=run.conditions,
            evidence=_live_evidence(run),
        )
    rejected = Outcome.REJECTED if Evidence.RESIDENCY in end.evidence else None
    return AgentRunUpdate(
        task=run.key.task,
        token=run.key.token,
        state=RunState.ENDED,
        pid=run.pid,
        started_ms=run.started_ms,
        ended_ms=end.at_ms,
        boot_ms=end.run_ms,
        exit_code=end.exit_code,
        signal=end.signal,
        outcome=rejected,
        evidence=end.evidence,
        message=end.message,
        resumed_step=run.resumed_step,
        image_digest=run.image_digest,
        pins=run.pins,
        software=run.software,
        outputs=end.outputs,
        unmatched_outputs=end.unmatched_outputs,
        logs=end.logs,
        diagnosis=end.diagnosis,
        conditions=run.conditions,
    )


def _live_evidence(run: NodeRun) -> Mapping[Evidence, str]:
    """`exited` lets the region use the run's devices while its files are uploaded."""
    if run.end is not None and Evidence.UNKILLABLE not in run.end.evidence:
        return {Evidence.EXITED: "1"}
    if run.awaits_launch:
        return {Evidence.AWAITS_LAUNCH: "1"}
    return {Evidence.HANG_TIMEOUT: "1"} if run.is_overdue else {}


def rejection_update(
    task: str, token: Token, at_ms: int, evidence: Mapping[Evidence, str]
) -> AgentRunUpdate:
    """Build the final update for a run that this node did not accept."""
    return AgentRunUpdate(
        task=task, token=token, state=RunState.ENDED, ended_ms=at_ms, evidence=evidence
    )
