"""Convert between the supervisor's protocol values and the core's events. No I/O.

The region classifies a failure from its evidence (`serverlib.rules.failure`). Each key of the
evidence is an observed fact, and its value is a description for users.
"""

from collections.abc import Mapping

from edge_agent.domain.events import (
    ObservedProcess,
    ProcessEnd,
    RunKey,
    StartRejected,
    StopProcess,
    UsageMeasured,
)
from edge_agent.supervisor import protocol, report
from edge_agent.supervisor.domain.table import MAX_RUNS
from edge_agent.supervisor.protocol import Body, ProtocolError
from edge_agent.supervisor.report import Ended, RunView, StartFailure
from edge_agent.supervisor.spec import MAX_MS, MAX_REASON, FencingToken, task_of
from intertie.base.interfaces import NS_PER_MS
from intertie.model.token import Epoch, Token
from serverlib.model.evidence import Evidence

_EVIDENCE_BY_CAUSE: Mapping[str, Evidence] = {
    report.BY_STOP: Evidence.STOPPED,
    report.BY_PREEMPTION: Evidence.PREEMPTED,
    report.BY_TIMEOUT: Evidence.TIMEOUT,
    report.BY_DEADLINE: Evidence.DEADLINE,
    report.BY_DISK: Evidence.DISK,
    report.BY_SUPERSEDED: Evidence.SUPERSEDED,
    report.BY_SHUTDOWN: Evidence.LOST,
    report.BY_LOST: Evidence.LOST,
}
"""Evidence key for each stop cause. SIGTERM to the supervisor is a preemption, not a shutdown."""
_TASK_FIELDS = frozenset({"argv", "env", "cwd"})
"""The fields of a start request that a task or its image chooses."""
_RETRYABLE = frozenset(
    {
        protocol.STORE_UNAVAILABLE,
        protocol.TABLE_FULL,
        protocol.SHUTTING_DOWN,
        protocol.DEADLINE_PASSED,
    }
)


def node_slots(uid_count: int) -> int:
    """Return how many runs a node can hold. Each needs a user ID and a row of the supervisor."""
    return min(uid_count, MAX_RUNS)


def run_name(task: str, n: int) -> str:
    """Return the name of a run in the supervisor's protocol."""
    return f"{task}/runs/{n}"


def supervisor_token(token: Token) -> FencingToken:
    """Convert a fencing token to the supervisor's type."""
    return FencingToken(token.epoch.generation, token.epoch.n, token.sub)


def run_fields(key: RunKey, n: int) -> Body:
    """Return the request fields that identify a run."""
    return {"run": run_name(key.task, n), "token": list(supervisor_token(key.token))}


def stop_fields(request: StopProcess) -> Body:
    """Return the fields of a stop request: SIGTERM now, and SIGKILL after the notice period.

    The reason is adjusted to the supervisor's limits, because a rejected stop leaves the run alive.
    """
    return {
        **run_fields(request.key, request.n),
        "reason": request.reason[:MAX_REASON].replace("\0", "\ufffd") or "1",
        "notice_ms": 0,
        "grace_ms": min(max(request.notice_ms, 0), MAX_MS),
    }


def to_run_key(view: RunView) -> RunKey:
    """Return the core's key for a run of the supervisor."""
    generation, n, sub = view.token
    return RunKey(task_of(view.run), Token(Epoch(generation, n), sub))


def to_process(view: RunView) -> ObservedProcess:
    """Convert the supervisor's view of a run."""
    return ObservedProcess(
        key=to_run_key(view),
        n=int(view.run.rpartition("/")[2]),
        boot_id=view.boot_id,
        pid=view.pid or 0,
        started_ns=view.started_boot_ns,
        running=view.state in (report.RUNNING, report.STOPPING) and view.ended is None,
        unkillable=view.unkillable,
        end=to_process_end(view.ended) if view.ended is not None else None,
    )


def to_start_rejected(key: RunKey, error: ProtocolError) -> StartRejected:
    """Convert the supervisor's rejection of a start request."""
    if error.reason in _RETRYABLE:
        return StartRejected(key=key, retry=True)
    if error.reason == protocol.STALE_TOKEN:
        return StartRejected(key=key, retry=False, evidence={Evidence.SUPERSEDED: error.message})
    message = f"{error.field}: {error.message}" if error.field else error.message
    if error.field.partition("[")[0] in _TASK_FIELDS:
        text = f"the task or its image has an invalid {message}"
        return StartRejected(key=key, retry=False, evidence={Evidence.STAGING_USER: text})
    return StartRejected(key=key, retry=False, evidence={Evidence.STAGING: message})


def to_usage_measured(key: RunKey, body: Body) -> UsageMeasured:
    """Convert the supervisor's reply to a usage request."""
    usage = body["usage"]
    return UsageMeasured(
        key=key,
        at_ns=body["boot_ns"],
        cpu_ms=(usage["cpu_ns"] or 0) // NS_PER_MS,
        memory_peak=usage["memory_peak_bytes"] or usage["memory_bytes"] or 0,
        memory=usage["memory_bytes"] or 0,
        disk_bytes=usage.get("disk_bytes") or 0,
        egress_bytes=usage.get("egress_bytes") or 0,
    )


def to_process_end(ended: Ended) -> ProcessEnd:
    """Convert the supervisor's record of how a run ended."""
    failure = ended.start_failure
    return ProcessEnd(
        at_ns=ended.boot_ns,
        exit_code=ended.code,
        signal=ended.signal or 0,
        evidence=end_evidence(ended),
        message=failure.message if failure is not None else ended.reason,
        cpu_ms=(ended.cpu_ns or 0) // NS_PER_MS,
        memory_peak=ended.max_rss_bytes or 0,
        disk_bytes=ended.disk_bytes or 0,
        egress_bytes=ended.egress_bytes or 0,
        log_bytes=ended.stdout_bytes + ended.stderr_bytes,
        lost=ended.by == report.BY_LOST,
    )


def end_evidence(ended: Ended) -> dict[Evidence, str]:
    """Return the evidence of why a run ended."""
    evidence: dict[Evidence, str] = {}
    name = _EVIDENCE_BY_CAUSE.get(ended.by)
    if name is not None:
        evidence[name] = ended.reason or "1"
    if ended.by == report.BY_PREEMPTION:
        evidence[Evidence.STOPPED] = ended.reason
    if ended.oom is not None:
        evidence[Evidence.OOM] = ended.oom
    if ended.unkillable:
        evidence[Evidence.UNKILLABLE] = "1"
    if ended.start_failure is not None:
        evidence |= start_evidence(ended.start_failure)
    if ended.internal_error:
        evidence[Evidence.INTERNAL] = ended.internal_error
    if ended.reached_pids:
        evidence[Evidence.THREADS] = str(ended.reached_pids)
    if ended.leftovers:
        evidence[Evidence.LEFTOVERS] = str(ended.leftovers)
    return evidence


def start_evidence(failure: StartFailure) -> dict[Evidence, str]:
    """Return the evidence of a failed start. Only a failed exec counts as the task's error."""
    if failure.stage == "exec":
        return {Evidence.ERRNO: failure.errno, Evidence.EXEC: failure.message}
    if failure.stage == "internal":
        return {Evidence.INTERNAL: f"internal error of the node's supervisor: {failure.message}"}
    text = f"{failure.stage}: {failure.message} ({failure.errno})"
    if failure.errno in ("ENOSPC", "EDQUOT"):
        return {Evidence.STAGING_SPACE: text}
    # `staging` blames the node. `staging_transient` keeps that from lowering the node's health,
    # because an image can make its container or one of the node's hooks fail.
    if failure.stage == "hook":
        return {Evidence.STAGING: text, Evidence.STAGING_TRANSIENT: text}
    if failure.stage == "image":
        return {Evidence.STAGING_TRANSIENT: text, Evidence.CONTAINER: text}
    return {Evidence.STAGING: text}


def may_be_node_fault(evidence: Mapping[Evidence, str]) -> bool:
    """Return whether a run ended for a reason that the node's self-test could find."""
    suspects = {Evidence.STAGING, Evidence.CONTAINER, Evidence.ERRNO, Evidence.TIMEOUT}
    return not suspects.isdisjoint(evidence)
