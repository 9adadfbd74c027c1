"""Defaults that are applied to a spec.

    training, fine_tuning    add a checkpoint section if there is none
    any kind                 set checkpoint.interval to 10 minutes if it is missing
    service                  add a service section if there is none
    workspace                add a workspace section, and save the home every 5 minutes
    gang                     set gang.directories to exact
    indexes, matrix          set array to the number of members

Every default is visible in `task show`. Defaults are applied once, when the task is accepted and
after the digest of its request is computed.
"""

from intertie.base.values import changed
from intertie.model.arrays import with_size
from intertie.model.sharing import with_exact_directories
from intertie.model.spec import CheckpointSpec, Kind, ServiceSpec, TaskSpec, WorkspaceSpec

CHECKPOINT_INTERVAL_MS = 600_000
HOME_INTERVAL_MS = 300_000
CHECKPOINT_SETTLE_MS = 2_000
MAX_DRAIN_MS = 3_600_000
"""The longest that a cancelled replica may finish its requests."""
MAX_NOTICE_MS = 600_000
"""The upper limit on the notice that a task gets through `checkpoint.write_time`."""

_CHECKPOINTED_KINDS = frozenset({Kind.TRAINING, Kind.FINE_TUNING})


def with_defaults(spec: TaskSpec) -> TaskSpec:
    """Return the spec with defaults applied. Idempotent."""
    spec = with_size(with_exact_directories(spec))
    if spec.kind is Kind.SERVICE and spec.service is None:
        spec = changed(spec, service=ServiceSpec())
    if spec.kind is Kind.WORKSPACE:
        home = spec.checkpoint or CheckpointSpec()
        home = changed(
            home,
            interval=home.interval or max(HOME_INTERVAL_MS, 2 * home.write_time),
            portable=True,
        )
        return changed(spec, workspace=spec.workspace or WorkspaceSpec(), checkpoint=home)
    checkpoint = spec.checkpoint
    if checkpoint is None and spec.kind in _CHECKPOINTED_KINDS:
        checkpoint = CheckpointSpec()
    if checkpoint is None or checkpoint.interval:
        return spec
    interval_ms = max(CHECKPOINT_INTERVAL_MS, 2 * checkpoint.write_time)
    return changed(spec, checkpoint=changed(checkpoint, interval=interval_ms))
