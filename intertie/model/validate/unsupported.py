"""Spec fields that are reserved but not supported yet.

They are rejected, because silently ignoring a constraint would mislead the user. Remove a field
from the table when it is implemented.
"""

from collections.abc import Callable, Mapping

from intertie.model.spec import Isolation, Kind, TaskSpec
from intertie.model.validate.violations import Violations

_NOT_SUPPORTED = "is not supported by this version"

UNSUPPORTED: Mapping[str, tuple[Callable[[TaskSpec], object], str]] = {
    "kind": (lambda s: s.kind is Kind.SERVICE, "Use another kind."),
    "run.function": (lambda s: s.run.function, "Use run.command."),
    "resources.shm": (lambda s: s.resources.shm, "Remove it."),
    "resources.accelerators.fraction": (
        lambda s: s.resources.accelerators.fraction,
        "Request whole devices with resources.accelerators.count.",
    ),
    "resources.accelerators.isolation": (
        lambda s: s.resources.accelerators.isolation is not Isolation.NONE,
        "Remove it: whole devices are never shared.",
    ),
    "run.variants.resources": (
        lambda s: (
            s.run.variants
            and any(
                v.resources.shm
                or v.resources.accelerators.fraction
                or v.resources.accelerators.isolation is not Isolation.NONE
                for v in s.run.variants
                if v.resources is not None
            )
        ),
        "Remove shm, fraction and isolation.",
    ),
    "gang.topology.required": (
        lambda s: s.gang is not None and s.gang.topology.required,
        "Remove it: regions have no network topology information.",
    ),
    "gang.rdma": (
        lambda s: s.gang is not None and s.gang.rdma,
        "Remove it: ranks communicate over TCP/IP.",
    ),
    "data.mode": (
        lambda s: s.data and any(item.mode for item in s.data),
        "Remove it: each run gets a read-only copy.",
    ),
    "model_weights.mode": (
        lambda s: s.model_weights and any(item.mode for item in s.model_weights),
        "Remove it: each run gets a read-only copy.",
    ),
    "checkpoint.uri": (
        lambda s: s.checkpoint is not None and s.checkpoint.uri,
        "Remove it: the region stores checkpoints.",
    ),
    "outputs.uri": (
        lambda s: any(o.uri for o in s.outputs),
        "Use path: the region stores outputs.",
    ),
}
"""Maps a field to a predicate that detects its use, and to a remedy."""


def check_unsupported(spec: TaskSpec, violations: Violations) -> None:
    """Report each unsupported field that the spec uses."""
    for field, (uses, remedy) in UNSUPPORTED.items():
        if uses(spec):
            violations.add(field, f"{_NOT_SUPPORTED}. {remedy}")
