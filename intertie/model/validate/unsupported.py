"""Spec fields that are reserved but not supported yet.

They are rejected, because silently ignoring a constraint would mislead the user. Remove a field
from the table when it is implemented.
"""

from collections.abc import Callable, Mapping

from intertie.model.spec import Kind, TaskSpec
from intertie.model.validate.violations import Violations

_NOT_SUPPORTED = "is not supported by this version"

UNSUPPORTED: Mapping[str, tuple[Callable[[TaskSpec], object], str]] = {
    "kind": (lambda s: s.kind is Kind.SERVICE, "Use another kind."),
    "run.function": (lambda s: s.run.function, "Use run.command."),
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
