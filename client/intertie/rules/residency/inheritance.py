"""A task that reads another task's outputs inherits that task's residency and data classes.

The client applies this before it sends any payload. The federation accepts only a spec that the
same rule leaves unchanged.
"""

from collections.abc import Mapping, Sequence

from intertie.base.sparse import without_defaults
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.dependencies import split_task_uri
from intertie.model.inputs import items_of
from intertie.model.spec import DataItem, Residency, TaskSpec, TransferBasis
from intertie.model.validate.limits import MAX_LIST
from intertie.rules.residency.evaluator import compile_policy
from intertie.rules.residency.policy import Policy


def inherit_residency(spec: TaskSpec, upstream: Mapping[str, TaskSpec], policy: Policy) -> TaskSpec:
    """Return the spec, restricted at least as much as the producers of its `task:` inputs.

    Args:
        spec: The consumer.
        upstream: The producers, by the name or ID that the consumer uses.
        policy: Defines the zones.

    Raises:
        IntertieError: RESIDENCY_VIOLATION if no spec can satisfy all of them.
    """
    residency, items = spec.residency, []
    for field, item in items_of(spec):
        if (producer := upstream.get(split_task_uri(item.uri)[0])) is not None:
            residency = with_bounds(residency, producer.residency, policy, field)
            residency, item = _with_classes(residency, item, producer, field)
        items.append(item)
    data, weights = tuple(items[: len(spec.data)]), tuple(items[len(spec.data) :])
    return changed(spec, residency=residency, data=data, model_weights=weights)


def with_run_residency(spec: TaskSpec, run: Residency, policy: Policy) -> TaskSpec:
    """Return a spec within the residency of the run that submits it. Raises RESIDENCY_VIOLATION."""
    own = spec.residency
    refusal = error(
        Reason.RESIDENCY_VIOLATION,
        "residency: a task can only narrow the residency of the run that submits it, which is "
        f"{without_defaults(run)}.",
        remedy="Remove it, or submit the task from your own machine.",
    )
    is_restricted = run.within or run.not_within or run.data_class
    adds_relay = is_restricted and own.allow_relay and not run.allow_relay
    replaces_class = run.data_class and own.data_class not in ("", run.data_class)
    replaces_basis = own.transfer_basis not in (TransferBasis(), run.transfer_basis)
    if adds_relay or replaces_class or replaces_basis:
        raise refusal
    try:
        residency = with_bounds(own, run, policy, "residency")
    except IntertieError:
        raise refusal from None
    return changed(spec, residency=changed(residency, data_class=run.data_class or own.data_class))


def with_bounds(own: Residency, other: Residency, policy: Policy, field: str) -> Residency:
    """Return `own` within the bounds of `other`. Raises RESIDENCY_VIOLATION, naming `field`."""
    if own == Residency() and (other.within or other.not_within or other.data_class):
        return other
    paths = compile_policy(policy).paths

    def covered(areas: Sequence[str], by: Sequence[str]) -> tuple[str, ...]:
        prefixes = tuple(f"{path}/" for path in paths(by))
        return tuple(path for path in paths(areas) if f"{path}/".startswith(prefixes))

    within = own.within or other.within
    if other.within and covered(within, other.within) != paths(within):
        within = tuple({*covered(own.within, other.within), *covered(other.within, own.within)})
        if not within:
            problem = f"must stay within {', '.join(other.within)}, where this task may not run"
            raise _conflict(field, problem, "Remove or widen residency.within.")
        within = other.within if set(within) == set(paths(other.within)) else tuple(sorted(within))
    excluded = set(covered(other.not_within, own.not_within))
    added = [area for area in other.not_within if not excluded.issuperset(paths([area]))]
    if len(own.not_within) + len(added) > MAX_LIST:
        problem = f"excludes so many areas that residency.not_within would have over {MAX_LIST}"
        raise _conflict(field, problem, "Exclude larger areas or zones.")
    return changed(own, within=within, not_within=(*own.not_within, *added))


def _with_classes(
    residency: Residency, item: DataItem, producer: TaskSpec, field: str
) -> tuple[Residency, DataItem]:
    classes = [producer.residency.data_class, *(each.data_class for _, each in items_of(producer))]
    for name in filter(None, classes):
        if not residency.data_class:
            residency = changed(residency, data_class=name)
        elif name not in (residency.data_class, item.data_class):
            if item.data_class:
                problem = f"also has the data class {name}, and an input can have only one"
                raise _conflict(field, problem, "Remove residency.data_class or its data_class.")
            item = changed(item, data_class=name)
    return residency, item


def _conflict(field: str, problem: str, remedy: str) -> IntertieError:
    message = f"{field}.uri: the output of the upstream task {problem}."
    return error(Reason.RESIDENCY_VIOLATION, message, remedy=remedy)
