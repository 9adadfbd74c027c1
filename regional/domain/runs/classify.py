"""Derive the outcome and failure class of a run from the evidence that its agent reports.

The order is: a failed kill, the region's stop request, limits and leases, start failures, and
finally the node's diagnosis (`serverlib.rules.failure.diagnosis`).
"""

from collections.abc import Mapping

from intertie.base.values import Value, changed
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.gateway import WITHHELD
from intertie.model.states import FailureClass, Outcome, Party
from intertie.model.telemetry import DiskProblem
from intertie.model.units import format_millis
from regional.domain.runs.commands import time_limit
from regional.domain.runs.credits import UNPROVEN_FAULT_PERCENT
from regional.domain.runs.run import RegionRank, StopIntent
from serverlib.model.agent_session import AgentRunUpdate
from serverlib.model.evidence import Evidence
from serverlib.rules.failure.diagnosis import LIMITS, Observations, diagnose

MAX_EVIDENCE = 2_000
"""Evidence is truncated to this many characters. An oversized update would be retried forever."""

_ERRNO_MESSAGES: Mapping[str, str] = {
    "ENOENT": "the executable does not exist on the node",
    "ENOEXEC": "the executable has a format that the node cannot run",
    "EACCES": "the executable may not be run",
    "E2BIG": "arguments and environment are too large",
}


class Cause(Value, frozen=True):
    """Why a run ended. `cause` names the responsible party.

    `summary` contains nothing from the task. `detail` and the `warning` about its files may.
    """

    outcome: Outcome
    failure_class: FailureClass | None
    cause: Party
    summary: str
    diagnosis: Diagnosis | None = None
    credit_percent: int = 100
    """The most of the run time that may be credited, if the party is the owner or the region."""
    detail: str = ""
    warning: str = ""

    @property
    def message(self) -> str:
        """The whole explanation, for users."""
        reason = ": ".join(filter(None, (self.summary, self.detail)))
        return "; ".join(filter(None, (reason, self.warning)))

    @property
    def redacted_message(self) -> str:
        """The explanation for a federation that may not store the task's payload."""
        if self.detail:
            return changed(self, detail=WITHHELD, warning="").message
        return changed(self, warning=self.warning and WITHHELD).message


def classify(
    update: AgentRunUpdate, stop: StopIntent | None, *, federation_was_down: bool
) -> Cause:
    """Return the cause of an ENDED update.

    Args:
        update: The agent's report.
        stop: The region's stop request, if there was one.
        federation_was_down: Whether the region's own lease was too short to renew the node's lease
            when the run ended.
    """
    evidence = {name: text[:MAX_EVIDENCE] for name, text in update.evidence.items()}
    if evidence.get(Evidence.UNKILLABLE) and evidence.get(Evidence.LOST):
        return _UNKILLABLE
    lacks_outputs = evidence.get(Evidence.OUTPUT) or evidence.get(Evidence.INTERNAL)
    if stop is not None and stop.outcome is Outcome.SUCCEEDED and lacks_outputs:
        return _unforced_cause(update, evidence)
    if stop is not None and not _succeeded(update):
        return stop_cause(stop)
    for name, cause in _EVIDENCE_CAUSES.items():
        if evidence.get(name) and not (name is Evidence.TIMEOUT and evidence.get(Evidence.OOM)):
            return cause
    if any(evidence.get(name) for name in LIMITS):
        return (
            _NODE_OOM
            if evidence.get(Evidence.OOM) == "node"
            else _diagnosed_cause(update, evidence)
        )
    if evidence.get(Evidence.DEADLINE):
        return _lease_expiry_cause(federation_was_down)
    if evidence.get(Evidence.RESIDENCY):
        return Cause(Outcome.REJECTED, None, Party.REGION, "", detail=evidence[Evidence.RESIDENCY])
    return _unforced_cause(update, evidence)


def _unforced_cause(update: AgentRunUpdate, evidence: Mapping[Evidence, str]) -> Cause:
    """Return the cause of a run that no request, limit or lease has ended."""
    if evidence.get(Evidence.NODE_DISK):
        problem = DiskProblem.__members__.get(
            evidence[Evidence.NODE_DISK], DiskProblem.NOT_WRITABLE
        )
        return _measured_cause(update, EvidenceSource.KERNEL, problem.message)
    if why := evidence.get(Evidence.SITE_NETWORK):
        return _measured_cause(update, EvidenceSource.PROBE, "the site's network failed", why)
    if why := evidence.get(Evidence.VOLUME):
        return _measured_cause(update, EvidenceSource.KERNEL, "a volume is unavailable", why)
    if why := evidence.get(Evidence.SELF_TEST):
        # Not PROBE, after which the task would require a node with access to the internet.
        return _measured_cause(update, EvidenceSource.KERNEL, "its node failed a self-test", why)
    errno = evidence.get(Evidence.ERRNO, "")
    if errno:
        text = evidence.get(Evidence.EXEC) or _ERRNO_MESSAGES.get(
            errno, f"it could not be started ({errno})"
        )
        return Cause(Outcome.FAILED, FailureClass.USER, Party.TASK, "", detail=text)
    for name, (failure_class, party) in _TRANSFER_FAILURES.items():
        if evidence.get(name):
            cause = _transfer_cause(failure_class, party, evidence[name])
            # Without NODE_DISK, the task's own files may have filled the disk.
            return changed(cause, credit_percent=0) if name is Evidence.STAGING_SPACE else cause
    if update.exit_code == 0 and evidence.get(Evidence.STOPPED):
        return _UNKNOWN_STOP
    if update.exit_code == 0:
        return Cause(Outcome.SUCCEEDED, None, Party.TASK, "")
    return _diagnosed_cause(update, evidence)


def with_idle_time(cause: Cause, run: RegionRank) -> Cause:
    """Add the duration to the cause of a workspace that has reached its idle timeout."""
    if cause != _EVIDENCE_CAUSES[Evidence.IDLE] or run.spec.workspace is None:
        return cause
    duration = format_millis(run.idle_timeout_ms or run.spec.workspace.idle_timeout)
    return changed(cause, summary=f"it was idle for {duration} (workspace.idle_timeout)")


def with_time_limit(cause: Cause, run: RegionRank) -> Cause:
    """Name the limit at which a node has stopped a run: a timeout, or the task's deadline."""
    if cause != _EVIDENCE_CAUSES[Evidence.TIMEOUT]:
        return cause
    if time_limit(run) != run.timeout_ms:
        return changed(cause, summary="it exceeded tolerance.deadline")
    return changed(cause, summary=timeout_reason(run, includes_staging=False))


def timeout_reason(run: RegionRank, *, includes_staging: bool) -> str:
    """Say whose time limit a run has reached. For the region's, add the remedy."""
    longest_ms = run.request.run_limits.longest_ms
    limit = format_millis(run.timeout_ms)
    staging = ", which includes the time that is billed for staging" if includes_staging else ""
    if run.timeout_ms == longest_ms:
        reason = f"it reached the region's longest run time of {limit}{staging}"
        remedy = "use a region that allows more"
    elif not run.spec.run.timeout:
        reason = f"it reached the region's default run time of {limit}{staging}"
        remedy = "set run.timeout" + (f" (up to {format_millis(longest_ms)})" if longest_ms else "")
    else:
        return f"it exceeded run.timeout{staging}"
    if run.spec.max_requeues:
        return reason
    if run.checkpoint is not None:
        remedy = f"continue with `intertie task retry`, {remedy}"
    return f"{reason}; {remedy}, or let it save and continue with checkpoint.max_requeues"


def with_output_warning(cause: Cause, update: AgentRunUpdate) -> Cause:
    """Add the agent's warning about omitted outputs or logs, unless it repeats the error."""
    warning = update.evidence.get(Evidence.OUTPUT_WARNING, "")[:MAX_EVIDENCE]
    return cause if warning in cause.detail else changed(cause, warning=warning)


def stop_cause(stop: StopIntent) -> Cause:
    """Return the cause of a run that ended because of a stop request."""
    failure = FailureClass.TIME_LIMIT if stop.outcome is Outcome.TIMED_OUT else stop.failure_class
    return Cause(
        stop.outcome,
        failure,
        stop.cause,
        stop.reason,
        stop.diagnosis,
        stop.credit_percent,
        stop.detail,
    )


_TRANSFER_FAILURES: Mapping[Evidence, tuple[FailureClass, Party]] = {
    # A tenant may be able to provoke a bug, so the run earns no credit.
    Evidence.INTERNAL: (FailureClass.INTERNAL, Party.TASK),
    Evidence.STAGING: (FailureClass.ENVIRONMENT, Party.REGION),
    Evidence.STAGING_SPACE: (FailureClass.ENVIRONMENT, Party.REGION),
    Evidence.STAGING_USER: (FailureClass.USER, Party.TASK),
    Evidence.STAGING_TRANSIENT: (FailureClass.ENVIRONMENT, Party.TASK),
    Evidence.DRIVER: (FailureClass.DRIVER, Party.TASK),
    Evidence.CHECKPOINT: (FailureClass.CHECKPOINT, Party.REGION),
    Evidence.INPUT: (FailureClass.UPSTREAM, Party.REGION),
    Evidence.OUTPUT: (FailureClass.USER, Party.TASK),
}
_EVIDENCE_CAUSES: Mapping[Evidence, Cause] = {
    Evidence.LOST: Cause(
        Outcome.LOST, None, Party.REGION, "the node lost it", credit_percent=UNPROVEN_FAULT_PERCENT
    ),
    Evidence.PREEMPTED: Cause(
        Outcome.PREEMPTED,
        None,
        Party.OWNER,
        "its node was shut down or reclaimed",
        credit_percent=UNPROVEN_FAULT_PERCENT,
    ),
    Evidence.NO_SLOT: Cause(
        Outcome.EVICTED, None, Party.REGION, "its node had no free slot; this uses no attempt"
    ),
    Evidence.IDLE: Cause(Outcome.CANCELLED, None, Party.TASK, "it was idle"),
    Evidence.SUPERSEDED: Cause(
        Outcome.SUPERSEDED, None, Party.FEDERATION, "a newer run replaced it"
    ),
    Evidence.TIMEOUT: Cause(
        Outcome.TIMED_OUT, FailureClass.TIME_LIMIT, Party.TASK, "it exceeded run.timeout"
    ),
}
_NODE_OOM = Cause(
    Outcome.FAILED,
    FailureClass.ENVIRONMENT,
    Party.REGION,
    "the node ran out of memory while the run was within its limit",
    credit_percent=0,
)
_UNKNOWN_STOP = Cause(
    Outcome.PREEMPTED, None, Party.REGION, "it was stopped before it had finished", credit_percent=0
)
"""Programs exit with 0 on SIGTERM, and a region that was restored has lost its stop request."""
_UNKILLABLE = Cause(
    Outcome.FAILED,
    FailureClass.HARDWARE,
    Party.REGION,
    "its processes could not be killed",
    credit_percent=0,
)


def _transfer_cause(failure_class: FailureClass, party: Party, message: str) -> Cause:
    if failure_class in (FailureClass.CHECKPOINT, FailureClass.UPSTREAM):
        # It is no attempt of the task, and no fault of the node. A task can damage its own S3
        # objects, so it earns no credit.
        return Cause(Outcome.EVICTED, failure_class, party, "", detail=message, credit_percent=0)
    return Cause(
        Outcome.FAILED,
        failure_class,
        party,
        "",
        detail=message,
        credit_percent=UNPROVEN_FAULT_PERCENT,
    )


def _measured_cause(
    update: AgentRunUpdate, source: EvidenceSource, summary: str, detail: str = ""
) -> Cause:
    """The node has measured a fault, but cannot prove that the run failed because of it."""
    found = Diagnosis(
        failure_class=FailureClass.ENVIRONMENT,
        confidence=1.0,
        source=source,
        summary=summary,
        evidence=detail,
        at_ms=update.ended_ms,
    )
    percent = UNPROVEN_FAULT_PERCENT
    return Cause(Outcome.FAILED, found.failure_class, Party.REGION, summary, found, percent, detail)


def _lease_expiry_cause(federation_was_down: bool) -> Cause:
    """Attribute an expired lease to the federation only if the region's own lease had run out."""
    if federation_was_down:
        text = "its lease expired while the federation was unreachable"
        return Cause(Outcome.LOST, None, Party.FEDERATION, text)
    text = "its lease expired while the region was unreachable"
    return Cause(Outcome.LOST, None, Party.REGION, text, credit_percent=UNPROVEN_FAULT_PERCENT)


def _succeeded(update: AgentRunUpdate) -> bool:
    """Return whether the process exited with 0 on its own, even if a stop was under way."""
    return update.exit_code == 0 and not update.signal and not update.evidence.get(Evidence.STOPPED)


def _diagnosed_cause(update: AgentRunUpdate, evidence: Mapping[Evidence, str]) -> Cause:
    """A node sends no diagnosis for a run without output, so its exit status decides."""
    found = update.diagnosis or diagnose(
        Observations(
            exit_code=update.exit_code,
            signal=update.signal,
            at_ms=update.ended_ms,
            evidence=evidence,
        )
    )
    is_hardware = found.is_verified and found.failure_class is FailureClass.HARDWARE
    party = Party.REGION if is_hardware else Party.TASK
    return Cause(
        Outcome.FAILED, found.failure_class, party, found.summary, found, detail=found.evidence
    )
