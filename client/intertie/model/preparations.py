"""Preparations: staging a task on a likely node before its run gets devices there (ADR 40).

A preparation has its own grant and usage records. It is identified like a run, by an epoch whose
number no run reaches. That epoch fences nothing.
"""

from intertie.model.spec import TaskSpec
from intertie.model.task import CheckpointRef
from intertie.model.token import Epoch
from intertie.model.variants import with_variant

MAX_PREPARATION_MS = 900_000
"""A preparation and its grant expire after this time."""
MAX_PREPARATION_CPU = 4_000
"""The thousandths of cores that it may use on each node, if its run has as many."""
MAX_PREPARATIONS = 9
"""How many one run may cause, one after another."""
_FIRST_NUMBER = 100_000_000
_MIN_STAGED_BYTES = 16 << 20
_STAGING_PREFIXES = ("AWS_", "CONDA_", "HF_", "MAMBA_", "PIP_", "UV_")
_GIT_PREFIXES = ("GIT", "GH_")


def preparation_epoch(generation: int, run: int, count: int) -> Epoch:
    """Return the epoch of a run's preparation. The second of run 3 has the number 100000032."""
    assert 0 < count <= MAX_PREPARATIONS, "the count is one digit"
    return Epoch(generation, _FIRST_NUMBER + 10 * run + count)


def is_preparation(epoch: Epoch) -> bool:
    """Return whether an epoch belongs to a preparation."""
    return epoch.n > _FIRST_NUMBER


def has_slow_staging(spec: TaskSpec, checkpoint: CheckpointRef | None) -> bool:
    """Return whether a task, with its variant applied, needs more than a few small files."""
    if spec.run.image or spec.run.python or spec.data or spec.model_weights:
        return True
    checkpoint_bytes = checkpoint.size if checkpoint else 0
    return checkpoint_bytes + sum(file.size for file in spec.run.files) >= _MIN_STAGED_BYTES


def is_staging_secret(name: str, spec: TaskSpec) -> bool:
    """Return whether a secret may be needed to fetch an image, a package or an input."""
    if name == spec.run.image_pull_secret or name.startswith(_STAGING_PREFIXES):
        return True
    for index in range(max(1, len(spec.run.variants))):
        run = with_variant(spec, index).run
        if name.startswith(_GIT_PREFIXES) and (run.python or spec.payload):
            return True
        texts = [value for key, value in run.env.items() if key.startswith(_STAGING_PREFIXES)]
        texts += run.python.requirements if run.python else ()
        if any(f"${{{name}}}" in text for text in texts):
            return True
    return False
