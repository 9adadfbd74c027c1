"""Split a task into routing metadata and payload, and decide where the payload may be stored.

The federation needs only the metadata. The payload of a restricted task is uploaded to regions, and
`TaskSpec.payload` then holds its salted digest. See "The payload" in docs/concepts/residency.md.

Each field says in task_spec.proto whether it is `+metadata` or `+payload`.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from itertools import chain, repeat
from typing import Any, TypeVar

from intertie.api.declared import METADATA
from intertie.base.partial import complete_class
from intertie.base.values import changed, fallback, fields
from intertie.model.dependencies import split_task_uri, task_uri
from intertie.model.features import missing_features, used_features
from intertie.model.inputs import BLOB, REMOTE, VOLUME, class_of, items_of
from intertie.model.spec import (
    BuildSpec,
    FileRef,
    PythonSpec,
    TaskSpec,
)
from intertie.model.validate import limits
from intertie.model.validate.defaults import with_defaults
from intertie.rules.residency.constraints import constraints_of
from intertie.rules.residency.evaluator import compile_policy
from intertie.rules.residency.paths import ResidencyDecision
from intertie.rules.residency.policy import Policy

T = TypeVar("T")

_NO_DIGEST = "0" * 64
ANY_BUCKET = "s3://withheld"


def _total_size(files: Sequence[FileRef]) -> tuple[FileRef, ...]:
    size = min(sum(file.size for file in files), limits.MAX_FILES_BYTES)
    return (FileRef(path="-", sha256=_NO_DIGEST, size=size),) if files else ()


def _any_image(image: str) -> str:
    return image and "withheld"


def _any_python(python: PythonSpec | None) -> PythonSpec | None:
    """Keep whether it is a conda environment, which only some nodes can build."""
    return python and PythonSpec(file="withheld.yml" if python.is_conda else "")


def _any_build(build: BuildSpec | None) -> BuildSpec | None:
    """Keep whether it has files, because a workspace may upload only those."""
    return build and BuildSpec(script="-", files=build.files and (".",))


def _any_uri(uri: str) -> str:
    """Keep the kind of an input, and the name of its task or volume."""
    if upstream := split_task_uri(uri)[0]:
        return task_uri(upstream)
    if uri.startswith(VOLUME):
        return uri.partition("/")[0]
    if uri.startswith(REMOTE):
        return ANY_BUCKET
    return BLOB + _NO_DIGEST + "/" * ("/" in uri)


_PLACEHOLDERS: Mapping[str, Callable[[Any], object]] = {
    "RunSpec.command": lambda _: ("-",),
    "RunSpec.image": _any_image,
    "RunSpec.python": _any_python,
    "RunSpec.build": _any_build,
    "RunSpec.files": _total_size,
    "Variant.image": _any_image,
    "Variant.python": _any_python,
    "Variant.build": _any_build,
    "Gang.shared": lambda shared: shared and (".",),
    "DataItem.uri": _any_uri,
    "CheckpointSpec.uri": lambda uri: uri and ANY_BUCKET,
}
"""What the federation gets for some payload fields. For the others, it gets their default.

A placeholder keeps only what routing needs, such as whether there is an image. Digests are payload,
because the digest of a short file lets anyone confirm a guessed content.
"""


def without_payload(spec: TaskSpec) -> TaskSpec:
    """Reduce a packed spec to its routing metadata. The result is valid and is routed the same."""
    return _strip(with_defaults(spec))


def payload_features(spec: TaskSpec) -> tuple[str, ...]:
    """Return the features that a spec uses, but that its routing metadata does not show."""
    used = used_features(spec)
    return used and missing_features(used, used_features(without_payload(spec)))


def with_placeholders(spec: TaskSpec) -> TaskSpec:
    """Like `without_payload`, but without defaults, so the spec need not be valid yet."""
    return _strip(spec)


def with_payload(metadata: TaskSpec, complete: TaskSpec) -> TaskSpec | None:
    """Return `metadata` with the payload fields of `complete`, or None if they do not fit.

    The metadata takes precedence, because a retry may have raised its limits.
    """
    merged = _merge(metadata, complete)
    return merged if _strip(merged) == metadata else None


@cache
def _payload_defaults(cls: type[Any]) -> Mapping[str, object]:
    """Return the default of each field that is not metadata. An unclassified field is payload."""
    return {f.name: fallback(f) for f in fields(cls) if f.name not in METADATA[cls.__name__]}


def _strip(value: T) -> T:
    cls: type = complete_class(type(value))
    if isinstance(value, tuple):
        return tuple(map(_strip, value))  # type: ignore[return-value] # T is a tuple
    if cls.__name__ not in METADATA:
        return value
    changes = {name: _strip(getattr(value, name)) for name in METADATA[cls.__name__]}
    for name, default in _payload_defaults(cls).items():
        placeholder = _PLACEHOLDERS.get(f"{cls.__name__}.{name}")
        changes[name] = placeholder(getattr(value, name)) if placeholder else default
    return changed(value, **changes)  # type: ignore[type-var] # METADATA lists only structs


def _merge(metadata: T, complete: object) -> T:
    cls: type = complete_class(type(metadata))
    if isinstance(metadata, tuple) and isinstance(complete, tuple):
        pairs = zip(metadata, chain(complete, repeat(None)), strict=False)
        return tuple(_merge(*pair) for pair in pairs)  # type: ignore[return-value] # T is a tuple
    if cls.__name__ not in METADATA or complete is None:
        return metadata
    names = METADATA[cls.__name__]
    changes = {name: _merge(getattr(metadata, name), getattr(complete, name)) for name in names}
    changes |= {name: getattr(complete, name) for name in _payload_defaults(cls)}
    return changed(metadata, **changes)  # type: ignore[type-var] # METADATA lists only structs


def payload_violation(
    policy: Policy,
    spec: TaskSpec,
    *,
    replica: str,
    submitter: str,
    regions: Mapping[str, str],
    day: str,
) -> ResidencyDecision | None:
    """Return the rule that keeps a restricted task's payload from a replica or gateway, or None.

    Args:
        policy: the current residency policy.
        spec: the task, with or without its payload. `allow_relay` is not considered.
        replica: jurisdiction path of the replica or gateway; empty if undeclared.
        submitter: jurisdiction path that the payload is uploaded from; empty if undeclared.
        regions: jurisdiction paths by region ID, for `at` of data items.
        day: today as YYYY-MM-DD, for rules that expire.
    """
    if not replica:
        return ResidencyDecision(False, "undeclared relay", "it declares no jurisdiction")
    table, constraints = compile_policy(policy), constraints_of(spec)
    bounds = table.check_bounds(constraints, replica)
    if not bounds.allowed:
        return bounds
    for data_class, origins in _transfers(spec, submitter, regions):
        if not origins:
            reason = f"the project declares no jurisdiction that its {data_class} data comes from"
            return ResidencyDecision(False, "undeclared submitter", reason)
        decisions = [
            table.check_transfer(data_class, constraints.basis, at, replica, day) for at in origins
        ]
        if not any(decision.allowed for decision in decisions):
            return decisions[0]
    return None


def _transfers(
    spec: TaskSpec, submitter: str, regions: Mapping[str, str]
) -> Iterator[tuple[str, Sequence[str]]]:
    """Yield (data class, origins) for each transfer that an upload makes; one origin must pass."""
    classified = [(class_of(spec, item), item.at) for _, item in items_of(spec)]
    for data_class, copies in [(spec.residency.data_class, ()), *classified]:
        if not data_class:
            continue
        if copies:
            yield data_class, [regions.get(region, region) for region in copies]
        if submitter:
            yield data_class, [submitter]
        elif not copies and not spec.residency.within:
            yield data_class, []
