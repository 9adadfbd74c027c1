"""Preparations: staging a task on a likely node before its run gets devices there (ADR 40).

A preparation is free, so it has no grant and no usage records. It is identified by the run that it
prepares and by its number, which counts the preparations of the task.
"""

from intertie.model.builds import named_variables
from intertie.model.spec import TaskSpec
from intertie.model.task import CheckpointRef
from intertie.model.variants import with_variant

MAX_PREPARATION_MS = 900_000
"""A preparation expires after this time."""
MAX_PREPARATION_CPU = 4_000
"""The thousandths of cores that it may use on each node, if its run has as many."""
MAX_PREPARATIONS = 9
"""How many one run may cause, one after another."""
BUILD_CPU_MS_PER_HOUR = 3_600_000
"""The CPU time for the builds of a project's preparations, in each region and clock hour."""
_MIN_STAGED_BYTES = 16 << 20
_STAGING_PREFIXES = ("AWS_", "CONDA_", "HF_", "MAMBA_", "PIP_", "UV_")
_GIT_PREFIXES = ("GIT", "GH_")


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
        if run.build and name in named_variables(run, run.build.script):
            return True
        texts = [value for key, value in run.env.items() if key.startswith(_STAGING_PREFIXES)]
        texts += run.python.requirements if run.python else ()
        if any(f"${{{name}}}" in text for text in texts):
            return True
    return False
