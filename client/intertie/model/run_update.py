"""A region's report on a run. The federation gets it in the session, and clients from a gateway."""

from collections.abc import Mapping

from intertie.base.values import Value, field
from intertie.model.failure import Attestation, Failure
from intertie.model.move_cost import RunInterruption
from intertie.model.run_conditions import RunCondition, StagingProgress
from intertie.model.run_record import RecordedRun
from intertie.model.states import FailureClass, Outcome, Party, RunState
from intertie.model.task import CheckpointRef, OutputTree, StoredFile, Wait
from intertie.model.token import Token


class RunUpdate(Value, frozen=True, kw_only=True):
    """Complete state of a run in its region. Replaces all earlier updates.

    `revision` increases with every change, so the federation can drop stale updates. The region
    resends an ENDED update until it receives RunClosed. `wait` is set while the node is unreachable
    or the run is queued. `nodes` lists a gang's nodes in rank order. `run_ms` is the metered
    run time of the longest rank over all placements.
    """

    task: str
    token: Token
    revision: int
    state: RunState
    outcome: Outcome | None = None
    node: str = ""
    placements: int = 0
    started_ms: int = 0
    ended_ms: int = 0
    exit_code: int | None = None
    signal: int = 0
    failure_class: FailureClass | None = None
    cause: Party | None = None
    message: str = ""
    useful_ms: int = 0
    lost_ms: int = 0
    save_warning: str = ""
    interruption: RunInterruption | None = None
    reclaimed_ms: int = 0
    staging_ms: int = 0
    billed_staging_ms: int = 0
    device_model: str = ""
    fetch_rates: Mapping[str, int] = field(default_factory=dict)
    resumed_step: int = 0
    last_disk: CheckpointRef | None = None
    image_digest: str = ""
    pins: str = ""
    checkpoint: CheckpointRef | None = None
    outputs: tuple[OutputTree, ...] = ()
    logs: tuple[StoredFile, ...] = ()
    excluded: tuple[str, ...] = ()
    failures: tuple[Failure, ...] = ()
    attestation: Attestation | None = None
    wait: Wait | None = None
    nodes: tuple[str, ...] = ()
    placement_reasons: tuple[str, ...] = ()
    run_ms: int = 0
    proof_salt: str = ""
    record: RecordedRun | None = None
    update_number: int = 0
    update_refusal: str = ""
    conditions: tuple[RunCondition, ...] = ()
    progress: StagingProgress | None = None
    is_redacted: bool = False
