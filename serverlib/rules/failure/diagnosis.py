"""Diagnose a failed run from what its node observed (docs/tasks/failures.md, "Diagnosis").

Evidence that a task cannot forge comes first: device events, the kernel and the node's own limits.
Next is a signal from outside, then the log, and last the exit code.
"""

from collections.abc import Mapping

from intertie.base.values import Value, changed, field
from intertie.model.devices import DeviceEvent, Severity
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.states import FailureClass
from serverlib.model.evidence import Evidence
from serverlib.rules.failure.remedies import remedy

MIN_CONFIDENCE = 0.5
"""A log finding below this does not override the exit status."""
_SIGBUS = 7
_CRASH_SIGNALS = frozenset({4, 6, _SIGBUS, 8, 11, 31})
"""SIGILL, SIGABRT, SIGBUS, SIGFPE, SIGSEGV and SIGSYS, which the program itself causes."""
_OLD_SAVES = "rank 0 holds all shared files, and each rank its own; see docs/tasks/large-models.md"
LOST_MOUNT = "lost the shared directory of rank 0"
"""The node logs this before it kills the rank, so that signal does not come from outside."""
KILLED_IN_SHELL = 128 + 9
LIMITS: Mapping[Evidence, tuple[FailureClass, str]] = {
    Evidence.OOM: (FailureClass.OOM_HOST, "it needed more memory than it requested"),
    Evidence.DISK: (FailureClass.IO, "it filled its disk quota"),
    Evidence.DEVICE_MEMORY: (FailureClass.OOM_DEVICE, ""),
}
"""The class and summary for each limit. An empty summary stands for the text of the evidence."""


class Observations(Value, frozen=True, kw_only=True):
    """What is known about the end of a run.

    Attributes:
        at_ms: When the run ended, in UTC.
        evidence: The supervisor's observations, as in `AgentRunUpdate`.
        device_events: The errors of the run's devices during the run, oldest first.
        storage_error: A storage error that the kernel logged during the run.
        log: The best match of the log rules.
        last_line: The last line of stderr.
    """

    exit_code: int | None
    signal: int = 0
    at_ms: int = 0
    in_gang: bool = False
    evidence: Mapping[Evidence, str] = field(default_factory=dict)
    device_events: tuple[DeviceEvent, ...] = ()
    storage_error: str = ""
    log: Diagnosis | None = None
    last_line: str = ""


def diagnose(seen: Observations) -> Diagnosis:
    """Return the best explanation for a run that did not succeed."""
    found = _from_node(seen) or _from_task(seen)
    if seen.in_gang and seen.evidence.get(Evidence.DISK):
        found = changed(found, summary=f"{found.summary} ({_OLD_SAVES})")
    limit = seen.evidence.get(Evidence.THREADS, "")[:10]
    if limit.isdecimal():  # A summary is not redacted.
        # A program can survive a refused thread, so the class stays.
        summary = f"{found.summary}, after it reached its limit of {limit} processes and threads"
        found = changed(found, summary=summary)
        if found.failure_class in (FailureClass.USER, FailureClass.UNKNOWN):
            action = "start fewer threads, or raise resources.cpu, with which the limit grows"
            found = changed(found, action=action)
    action = found.action or remedy(found.failure_class)
    return changed(found, action=action, at_ms=found.at_ms or seen.at_ms)


def _from_node(seen: Observations) -> Diagnosis | None:
    for event in seen.device_events:
        if event.severity is Severity.FATAL:
            return _from_device(event, FailureClass.HARDWARE, 1.0, f"device {event.device} failed")
    for name, (failure_class, summary) in LIMITS.items():
        if text := seen.evidence.get(name):
            source = EvidenceSource.KERNEL if text == "kernel" else EvidenceSource.WATCHDOG
            return Diagnosis(
                failure_class=failure_class,
                confidence=1.0,
                source=source,
                summary=summary or text,
                evidence=text if name is Evidence.DISK else "",
            )
    # The kernel does not say whose request failed, so the run itself must show an I/O error too.
    saw_io_error = seen.log is not None and seen.log.failure_class is FailureClass.IO
    if seen.storage_error and (saw_io_error or seen.signal == _SIGBUS):
        return Diagnosis(
            failure_class=FailureClass.IO,
            confidence=0.95,
            source=EvidenceSource.KERNEL,
            summary="the node's storage reported an error",
            evidence=seen.storage_error,
            action="ask the operators to check the node's storage",
        )
    return None


def _from_task(seen: Observations) -> Diagnosis:
    code, log = seen.exit_code, seen.log
    status = Diagnosis(
        failure_class=FailureClass.USER,
        confidence=MIN_CONFIDENCE,
        source=EvidenceSource.EXIT,
        summary=f"signal {seen.signal} ended it" if code is None else f"it exited with code {code}",
    )
    if seen.in_gang and log is not None and LOST_MOUNT in log.evidence:
        return log
    if code == KILLED_IN_SHELL or (code is None and seen.signal not in _CRASH_SIGNALS):
        return changed(status, failure_class=FailureClass.UNKNOWN)
    if log is not None and (log.confidence >= MIN_CONFIDENCE or (log.is_symptom and seen.in_gang)):
        return changed(log, summary=log.summary or status.summary)
    for event in seen.device_events:
        if event.severity is Severity.APPLICATION:
            return _from_device(event, FailureClass.USER, 0.8, status.summary)
    return changed(status, evidence=seen.last_line)


def _from_device(
    event: DeviceEvent, failure_class: FailureClass, confidence: float, summary: str
) -> Diagnosis:
    return Diagnosis(
        failure_class=failure_class,
        confidence=confidence,
        source=EvidenceSource.DEVICE,
        summary=summary,
        evidence=event.message,
        device=event.uuid,
        at_ms=event.at_ms,
    )
