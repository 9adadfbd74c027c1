"""Behaviour of simulated task processes: duration, exit status and checkpoints.

The behaviour depends only on the seed, the task and the token, not on where or when a run starts.
"""

import random
from dataclasses import dataclass, replace

from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.states import FailureClass
from intertie.model.token import Token

_DIAGNOSES = (
    (FailureClass.HARDWARE, EvidenceSource.KERNEL),
    (FailureClass.HARDWARE, EvidenceSource.DEVICE),
    (FailureClass.HARDWARE, EvidenceSource.LOG),
    (FailureClass.COMMUNICATION, EvidenceSource.LOG),
    (FailureClass.IO, EvidenceSource.LOG),
    (FailureClass.OOM_DEVICE, EvidenceSource.LOG),
    (FailureClass.OOM_HOST, EvidenceSource.KERNEL),
    (FailureClass.HANG, EvidenceSource.WATCHDOG),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Behaviour:
    """Behaviour of one process.

    Attributes:
        duration_ms: Time until the process exits by itself.
        term_ms: Time that it needs to exit after SIGTERM.
        step_ms: Interval between checkpoints, or 0 if it writes none.
        evidence: Failure evidence that the supervisor would observe, such as "disk".
        diagnosis: What the agent finds after the process has failed.
        stalls: Whether the agent also reports `diagnosis` halfway, so the region stops the run.
        needs_new_driver: Whether its software needs CUDA 13. This is the same for all its runs.
        leaves_files: Whether it leaves a log, and a disk even if it saves no checkpoint.
        has_outputs: Whether it writes outputs even if its task declares none.
        tears_save: Whether a signal interrupts it within a save.
        has_cut_output: Whether it ends with an output that an interruption has cut off.
        upload_ms: How long its last snapshot uploads after it was announced, or 0 if it is small.
    """

    duration_ms: int
    exit_code: int = 0
    signal: int = 0
    term_ms: int = 0
    step_ms: int = 0
    evidence: str = ""
    diagnosis: Diagnosis | None = None
    stalls: bool = False
    needs_new_driver: bool = False
    leaves_files: bool = False
    has_outputs: bool = False
    tears_save: bool = False
    has_cut_output: bool = False
    upload_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Workload:
    """Distribution of process behaviour: a range of durations, and failure probabilities."""

    min_duration_ms: int = 500
    max_duration_ms: int = 20_000
    failure_rate: float = 0.0
    disk_full_rate: float = 0.0
    ignores_sigterm_rate: float = 0.0
    diagnosed_rate: float = 0.0
    leaves_files: bool = False
    torn_rate: float = 0.0
    upload_ms: int = 0


def sample_behaviour(seed: int, workload: Workload, task: str, token: Token) -> Behaviour:
    """Sample the behaviour of one run."""
    rng = random.Random(f"{seed}/{task}/{token}")
    behaviour = _sample_process(rng, workload)
    needs_new_driver = random.Random(f"{seed}/{task}").random() < workload.diagnosed_rate
    return replace(
        behaviour,
        needs_new_driver=needs_new_driver,
        leaves_files=workload.leaves_files,
        has_outputs=workload.leaves_files and rng.random() < 0.6,
        tears_save=rng.random() < workload.torn_rate,
        upload_ms=workload.upload_ms,
    )


def _sample_process(rng: random.Random, workload: Workload) -> Behaviour:
    duration_ms = rng.randint(workload.min_duration_ms, workload.max_duration_ms)
    term_ms = 60_000 if rng.random() < workload.ignores_sigterm_rate else rng.randint(0, 1_500)
    sample = rng.random()
    if sample < workload.failure_rate:
        return Behaviour(
            duration_ms=duration_ms, exit_code=rng.choice((1, 2, 137)), term_ms=term_ms
        )
    if sample < workload.failure_rate + workload.disk_full_rate:
        return Behaviour(duration_ms=duration_ms, exit_code=1, term_ms=term_ms, evidence="disk")
    step_ms = rng.choice((0, 700, 2_500))
    behaviour = Behaviour(duration_ms=duration_ms, term_ms=term_ms, step_ms=step_ms)
    if rng.random() >= workload.diagnosed_rate:
        return behaviour
    kind, source = rng.choice(_DIAGNOSES)
    is_device = source is EvidenceSource.DEVICE
    diagnosis = Diagnosis(
        failure_class=kind,
        confidence=1.0,
        source=source,
        summary="a simulated fault",
        device="simulated" if is_device else "",
        is_symptom=kind is FailureClass.COMMUNICATION,
    )
    stalls = is_device or kind is FailureClass.HANG
    return replace(behaviour, exit_code=1, diagnosis=diagnosis, stalls=stalls)
