"""The recovery for each class of failure. Regions and the federation share it.

A task can print anything. Only the node's own evidence therefore excludes hardware or makes a
retry free. See docs/tasks/failures.md.
"""

from collections.abc import Callable, Iterator, Mapping
from enum import StrEnum

from intertie.base.values import Value, changed
from intertie.model.failure import Diagnosis, EvidenceSource, Failure
from intertie.model.pool import WHOLE
from intertie.model.site_network import PROXY, SOURCE_TAGS
from intertie.model.spec import Resources, TaskSpec
from intertie.model.states import FailureClass
from intertie.model.units import (
    MIB,
    format_bytes,
)
from intertie.model.variants import max_nodes, with_variant

FREE_ATTEMPTS_PER_NODE = 10
"""Limits free retries, so that a flapping device or a dishonest region cannot cause a loop."""
_GROWTH_PERCENT = (200, 150, 110)
"""Sizes to try after an OOM. 110% skips other models of the same nominal size, such as 80 GB."""
_IS_ALLOWED = "is in service and matches the task's constraints and budget"


class Action(StrEnum):
    """What happens after a failure. The values complete the sentence "Intertie ..."."""

    STOP = "does not retry"
    RESTART = "restarts the task"
    MORE_DEVICE_MEMORY = "retries with more device memory"
    MORE_HOST_MEMORY = "retries with more memory"
    OTHER_NODES = "retries on other nodes, if any are free"
    BACK_OFF = "waits, and then retries on other nodes, if any are free"
    EXCLUDE_HARDWARE = "retries without the faulty hardware"
    MATCH_DRIVER = "retries on a node that can run the task's software"


_ACTIONS: Mapping[FailureClass | None, Action] = {
    None: Action.RESTART,
    FailureClass.OOM_DEVICE: Action.MORE_DEVICE_MEMORY,
    FailureClass.OOM_HOST: Action.MORE_HOST_MEMORY,
    FailureClass.COMMUNICATION: Action.OTHER_NODES,
    FailureClass.IO: Action.BACK_OFF,
    FailureClass.HARDWARE: Action.EXCLUDE_HARDWARE,
    FailureClass.HANG: Action.RESTART,
    FailureClass.ENVIRONMENT: Action.RESTART,
    FailureClass.UNKNOWN: Action.RESTART,
    FailureClass.INTERNAL: Action.RESTART,
    FailureClass.CHECKPOINT: Action.RESTART,
    FailureClass.DRIVER: Action.MATCH_DRIVER,
}
"""The action for each class. None is a lost run. Classes that are not listed stop the task."""

ELSEWHERE = frozenset({Action.OTHER_NODES, Action.BACK_OFF, Action.EXCLUDE_HARDWARE})
"""Actions after which the scheduler prefers other nodes."""


class Recovery(Value, frozen=True):
    """The decision about one failure.

    Attributes:
        detail: For STOP, why the task cannot continue. After an OOM, the new size.
        spec: The spec with more memory after an OOM, or with a requirement that a node has found.
        is_free: Whether the failed placement does not count as an attempt.
        advice: For STOP, the node's remedy, if it is more exact than that of the failure's class.
    """

    action: Action
    detail: str = ""
    spec: TaskSpec | None = None
    is_free: bool = False
    advice: str = ""


def action_for(failure_class: FailureClass | None, diagnosis: Diagnosis | None) -> Action:
    """Return the action for a failure. Without a diagnosis, the region itself observed it."""
    action = _ACTIONS.get(failure_class, Action.STOP)
    if action is Action.EXCLUDE_HARDWARE and diagnosis is not None and not diagnosis.is_verified:
        return Action.OTHER_NODES
    return action


def is_hardware_fault(failure: Failure) -> bool:
    """Return whether the kernel or a device reported that the hardware caused a failure."""
    is_verified = failure.diagnosis is not None and failure.diagnosis.is_verified
    return is_verified and failure.failure_class is FailureClass.HARDWARE


def is_site_outage(failure: Failure) -> bool:
    """Return whether the node's probe found that a source of the run was down."""
    return failure.diagnosis is not None and failure.diagnosis.source is EvidenceSource.PROBE


def costs_no_attempt(failure: Failure) -> bool:
    """Return whether the node's own evidence shows that the task did not cause a failure."""
    if failure.is_node_fault and failure.diagnosis is not None and failure.diagnosis.is_verified:
        return True
    is_mismatch = failure.failure_class is FailureClass.DRIVER
    return is_mismatch or failure.is_lease_expiry or is_hardware_fault(failure)


def max_free_attempts(spec: TaskSpec) -> int:
    """Return how many failures are free. A larger gang meets more of them."""
    return FREE_ATTEMPTS_PER_NODE * max_nodes(spec)


def plan_recovery(
    failure: Failure, spec: TaskSpec, free_attempts: int, can_run: Callable[[TaskSpec], bool]
) -> Recovery:
    """Decide what happens after a failure, provided that the task has attempts left.

    Args:
        failure: The failed placement.
        spec: The spec that it ran with.
        free_attempts: How many earlier placements of the task were free.
        can_run: Returns whether any region has nodes for a changed spec, within its budget.
    """
    action = action_for(failure.failure_class, failure.diagnosis)
    if action is Action.MORE_DEVICE_MEMORY:
        return _more_device_memory(spec, failure.device_memory, can_run)
    if action is Action.MORE_HOST_MEMORY:
        return _more_host_memory(spec, failure.memory, can_run)
    is_free = costs_no_attempt(failure) and free_attempts < max_free_attempts(spec)
    if is_site_outage(failure) and SOURCE_TAGS[PROXY] not in spec.requires:
        # A task file does not show that its command downloads, so retries would fail at once.
        online = changed(spec, requires=(*spec.requires, SOURCE_TAGS[PROXY]))
        return Recovery(action, spec=online, is_free=is_free)
    return Recovery(action, is_free=is_free)


def with_runtime(spec: TaskSpec, variant: int, runtime: str) -> TaskSpec:
    """Set `accelerators.runtime` for one variant only, because others can have other software."""
    resources = with_variant(spec, variant).resources
    resources = changed(resources, accelerators=changed(resources.accelerators, runtime=runtime))
    if not spec.run.variants:
        return changed(spec, resources=resources)
    variants = list(spec.run.variants)
    variants[variant] = changed(variants[variant], resources=resources)
    return changed(spec, run=changed(spec.run, variants=tuple(variants)))


def _more_host_memory(spec: TaskSpec, had: int, can_run: Callable[[TaskSpec], bool]) -> Recovery:
    had, limit = had if had > 0 else spec.resources.filled().memory, spec.tolerance.max_memory
    if not limit:
        return Recovery(Action.STOP, "tolerance.max_memory is not set")
    if had >= limit:
        return Recovery(Action.STOP, f"it has reached tolerance.max_memory ({format_bytes(limit)})")
    for size in (min(size, limit) for size in _larger_sizes(had)):
        larger = _resize(spec, _with_memory, size)
        if can_run(larger):
            return Recovery(Action.MORE_HOST_MEMORY, format_bytes(size), larger)
    return Recovery(Action.STOP, f"no node with more than {format_bytes(had)} {_IS_ALLOWED}")


def _more_device_memory(spec: TaskSpec, had: int, can_run: Callable[[TaskSpec], bool]) -> Recovery:
    if had <= 0:
        return Recovery(Action.STOP, "it ran without a device of known size")
    *steps, minimum = _larger_sizes(had)
    at_least = f"at least {format_bytes(minimum)}"
    options = [
        (_resize(spec, _with_doubled_fraction, minimum), f"a larger share, {at_least}"),
        *((_resize(spec, _with_share_of, size), format_bytes(size)) for size in steps),
        (_resize(spec, _with_device_memory, minimum), at_least),
    ]
    for larger, detail in options:
        if larger != spec and can_run(larger):
            return Recovery(Action.MORE_DEVICE_MEMORY, detail, larger)
    return Recovery(Action.STOP, f"no device with more than {format_bytes(had)} {_IS_ALLOWED}")


def _larger_sizes(size: int) -> Iterator[int]:
    return (-(-size * percent // (100 * MIB)) * MIB for percent in _GROWTH_PERCENT)


def _resize(spec: TaskSpec, change: Callable[[Resources, int], Resources], size: int) -> TaskSpec:
    """Change the resources of the spec and of all variants, since any of them may run next."""
    variants = tuple(
        changed(variant, resources=variant.resources and change(variant.resources, size))
        for variant in spec.run.variants
    )
    run = changed(spec.run, variants=variants)
    return changed(spec, resources=change(spec.resources, size), run=run)


def _with_memory(resources: Resources, size: int) -> Resources:
    return changed(resources, memory=max(resources.filled().memory, size))


def _with_device_memory(resources: Resources, size: int) -> Resources:
    old = resources.accelerators
    if not (old.count or old.is_share):
        return resources
    return changed(resources, accelerators=changed(old, memory=max(old.memory, size)))


def _with_share_of(resources: Resources, size: int) -> Resources:
    """Grow a share that is given as a size. Leave other requests as they are."""
    is_sized = resources.accelerators.is_share and not resources.accelerators.fraction
    return _with_device_memory(resources, size) if is_sized else resources


def _with_doubled_fraction(resources: Resources, size: int) -> Resources:
    """Grow a share that is given as a fraction. `size` keeps it away from smaller devices."""
    old = resources.accelerators
    if not 0 < old.fraction < WHOLE:
        return resources
    doubled = changed(old, fraction=min(2 * old.fraction, WHOLE))
    return _with_device_memory(changed(resources, accelerators=doubled), size)
