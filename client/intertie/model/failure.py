"""Failure details that regions, the federation and clients exchange.

The rules that interpret them are in `serverlib.rules.failure`.
"""

from enum import StrEnum

from intertie.base.values import Value
from intertie.model.codes import HoldCode
from intertie.model.states import FailureClass, Outcome

MAX_DIAGNOSIS_CHARS = 4_000


class EvidenceSource(StrEnum):
    """Where the evidence of a diagnosis comes from. A task can forge EXIT and LOG."""

    KERNEL = "KERNEL"
    DEVICE = "DEVICE"
    WATCHDOG = "WATCHDOG"
    EXIT = "EXIT"
    LOG = "LOG"
    PROBE = "PROBE"


class Diagnosis(Value, frozen=True, kw_only=True):
    """A node's explanation of why a run failed or makes no progress.

    `evidence` may quote the task's output, so it is payload. `summary` and `action` contain nothing
    from the task. proto/intertie/api/federation/v1/failure.proto documents every field.
    """

    failure_class: FailureClass
    confidence: float
    source: EvidenceSource
    summary: str
    evidence: str = ""
    action: str = ""
    device: str = ""
    at_ms: int = 0
    is_symptom: bool = False

    @property
    def message(self) -> str:
        """The summary and the evidence, for users."""
        return f"{self.summary}: {self.evidence}" if self.evidence else self.summary

    @property
    def is_valid(self) -> bool:
        """Whether the confidence is in range, and the texts fit into a run update."""
        size = sum(map(len, (self.summary, self.evidence, self.action, self.device)))
        return 0 <= self.confidence <= 1 and size <= MAX_DIAGNOSIS_CHARS

    @property
    def is_verified(self) -> bool:
        """Whether the kernel, a device or a probe found the failure. A task cannot forge that."""
        return self.source in (EvidenceSource.KERNEL, EvidenceSource.DEVICE, EvidenceSource.PROBE)


class Failure(Value, frozen=True, kw_only=True):
    """A placement that failed or was lost.

    `signature` is equal for failures with the same cause (`serverlib.rules.failure.signature`), and
    empty if there was no evidence. The federation sets `region` and `run`. `is_retried` means that
    the region placed the run again. `is_only_node` means that the retry should use other nodes, and
    the region has none. `is_node_fault` means that the node or its region caused the failure.
    `memory` and `device_memory` are the bytes that the rank had. `is_lease_expiry` means that the
    node reported stopping a resumable task for its lease. `runtime` is what a DRIVER failure needs.
    """

    node: str
    outcome: Outcome
    failure_class: FailureClass | None = None
    signature: str = ""
    message: str = ""
    region: str = ""
    run: int = 0
    diagnosis: Diagnosis | None = None
    placement: int = 0
    is_retried: bool = False
    is_only_node: bool = False
    is_node_fault: bool = False
    is_lease_expiry: bool = False
    checkpoint_step: int = 0
    memory: int = 0
    device_memory: int = 0
    runtime: str = ""

    @property
    def location(self) -> str:
        """The region and the node, for display."""
        return f"{self.region}/{self.node}" if self.node else self.region


class Held(Value, frozen=True, kw_only=True):
    """Explains why a task is HELD and how to fix it. `code` is a `HoldCode`, or a newer one."""

    code: str = HoldCode.UNRECORDED.value
    reason: str
    remedy: str
    since_ms: int
    failures: tuple[Failure, ...] = ()
    is_expiring: bool = False


class Attestation(Value, frozen=True, kw_only=True):
    """An operator's statement that all processes of a run are dead, and how that was verified."""

    by: str
    at_ms: int
    reason: str
