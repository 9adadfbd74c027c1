"""What a run may submit, and what its descendants inherit (ADR 45).

The operator of the run's node can make any call that the run can. So a descendant gets nothing that
the run lacks.
"""

from collections.abc import Callable, Mapping

from federation.domain.routing.prices import NO_PRICES, Prices
from federation.domain.task_state.lifecycle import spec_of
from intertie.api.declared import FROM_RUN
from intertie.base.values import Value, changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.inputs import VOLUME, WRITE, items_of, volume_of
from intertie.model.money import NANOS, Money, minor_digits
from intertie.model.run_identity import NOT_ALLOWED, NOT_ALLOWED_REMEDY, CallingRun
from intertie.model.secrets import secret_names
from intertie.model.spec import FileRef, Kind, Placement, Priority, Residency, TaskSpec
from intertie.model.states import RunState, TaskState
from intertie.model.task import Lineage, Task
from intertie.rules.residency import Policy
from intertie.rules.residency.inheritance import with_run_residency

DEFAULT_LIMIT_MINOR_UNITS = 10_000
"""Twenty device-hours at the built-in reference price."""
MAX_DEPTH = 5
MAX_SUBMITTERS = 100
"""The descendants of one root that may submit in turn. Money does not limit free regions."""
_FROM_OUTSIDE = "submit the task from your own machine"


def task_of_run(
    live: Mapping[str, Task], caller: CallingRun, is_withdrawn: Callable[[str], bool]
) -> Task:
    """Return the task of a run. Raises PERMISSION_DENIED unless the run has an identity now.

    `is_withdrawn` takes the ID of a root, and returns whether its `allow_submit` was turned off.
    """
    task = live.get(caller.task)
    run = task.run_at(caller.region) if task else None
    if task is None or run is None or run.n != caller.n or run.state is RunState.ENDED:
        raise error(
            Reason.PERMISSION_DENIED,
            f"Run {caller.n} of {caller.task} has ended or moved, and its identity ended with it.",
            remedy="Call from the task's current run, or from your own machine.",
        )
    if not allows_submit(task):
        raise error(Reason.PERMISSION_DENIED, NOT_ALLOWED, remedy=NOT_ALLOWED_REMEDY)
    if task.lineage is not None and is_withdrawn(task.lineage.root):
        message = f"This task descends from {task.lineage.root}, whose allow_submit was turned off."
        raise error(Reason.PERMISSION_DENIED, message, remedy="Call from your own machine.")
    return task


def allows_submit(task: Task) -> bool:
    """Return whether a task has `allow_submit`. A workspace loses it before its next start."""
    is_withdrawn = task.next_start is not None and task.next_start.allow_submit is False
    return spec_of(task).allow_submit and not is_withdrawn


def is_visible(task: Task, caller: CallingRun | None) -> bool:
    """Return False if the caller is a run, and the task does not descend from the run's task."""
    return caller is None or (task.lineage is not None and caller.task in task.lineage.ancestors)


def with_submit_limit(task: Task, prices: Prices) -> Task:
    """Give a root its default limit. Raises INVALID_FIELD for a limit in another currency."""
    spec = spec_of(task)
    if not spec.allow_submit or task.lineage is not None:
        return task
    tariff = next(iter(prices.by_region.values()), prices.common)
    limit = spec.submit_limit
    if limit is None:
        nanos = DEFAULT_LIMIT_MINOR_UNITS * NANOS // 10 ** minor_digits(tariff.currency)
        limit = Money.of_nanos(tariff.currency, nanos)
    elif NO_PRICES.currency != tariff.currency != limit.currency:
        remedy = f"Add --set 'submit_limit=AMOUNT {tariff.currency}'."
        raise invalid("submit_limit", f"{limit} is not in the federation's currency", remedy=remedy)
    return changed(task, spec=changed(spec, submit_limit=limit))


def child_lineage(parent: Task, caller: CallingRun) -> Lineage:
    """Return the lineage of a task that a run submits. Raises IntertieError if it may not."""
    if parent.state is TaskState.CANCELLING:
        raise error(Reason.WRONG_STATE, f"{parent.name} is being stopped, so it cannot submit.")
    run = parent.run_at(caller.region)
    assert run is not None, "the run is live"
    root = parent.group or parent.id
    above = parent.lineage or Lineage(ancestors=(), root=root, limit=parent.submit_limit)
    if len(above.ancestors) >= MAX_DEPTH:
        raise _endless_error(f"Tasks can submit each other only {MAX_DEPTH} levels deep.")
    writers = sorted({*above.writers, *run.inherited_writers, run.region})
    return changed(above, ancestors=(*above.ancestors, parent.id), writers=tuple(writers))


def check_submitters(count: int, root: str) -> None:
    """Raise QUOTA_EXCEEDED if a root may not have so many descendants with `allow_submit`."""
    if count > MAX_SUBMITTERS:
        raise _endless_error(f"At most {MAX_SUBMITTERS} descendants of {root} can have it.")


def _endless_error(message: str) -> IntertieError:
    remedy = f"Check that no task submits itself. Otherwise, {_FROM_OUTSIDE}."
    return error(Reason.QUOTA_EXCEEDED, f"allow_submit: {message}", remedy=remedy)


def child_spec(spec: TaskSpec, parent: TaskSpec, policy: Policy) -> TaskSpec:
    """Return a spec with the limits of the task that submits it.

    Raises:
        IntertieError: PERMISSION_DENIED or RESIDENCY_VIOLATION if it asks for more.
    """
    # Their names are unique in the project, so a run could take or replace one of the user's.
    if spec.kind in (Kind.SERVICE, Kind.WORKSPACE):
        raise _refusal("kind", "cannot create a service or a workspace")
    _check_allowed(spec)
    if not set(spec.accept_writers) <= set(parent.accept_writers):
        raise _refusal("accept_writers", "cannot consent for its user")
    if spec.priority is Priority.GUARANTEED and parent.priority is not Priority.GUARANTEED:
        raise _refusal("priority", "is not guaranteed itself")
    _check_secrets(spec, parent)
    _check_volumes(spec, parent)
    run = changed(spec.run, secret_scope=parent.run.secret_scope if secret_names(spec.run) else "")
    if parent.run.network == "none":
        if run.network not in ("", "none"):
            raise _refusal("run.network", "has no network")
        run = changed(run, network="none")
    placement = _placement(spec.placement, parent.placement)
    spec = changed(spec, run=run, placement=placement, accept_writers=parent.accept_writers)
    return with_run_residency(spec, _residency(parent), policy)


def _check_allowed(section: Value, path: str = "") -> None:
    """Refuse each field that is set and is not marked `+from_run`."""
    allowed = FROM_RUN.get(type(section).__name__, ())
    for name in section.__struct_fields__:
        value = getattr(section, name)
        if name not in allowed and value:
            raise _refusal(path + name, "cannot set this for a descendant")
        for each in value if isinstance(value, tuple) else (value,):
            if isinstance(each, Value) and not isinstance(each, (FileRef, Money)):
                _check_allowed(each, f"{path}{name}.")


def _check_secrets(spec: TaskSpec, parent: TaskSpec) -> None:
    if lacking := set(spec.run.secrets) - set(parent.run.secrets):
        raise _refusal("run.secrets", f"does not have the secret {min(lacking)}")
    login = spec.run.image_pull_secret
    if not login or login in parent.run.secrets:
        return
    if login != parent.run.image_pull_secret:
        raise _refusal("run.image_pull_secret", f"does not have the secret {login}")
    # The run cannot read this password, but a node would send it to any registry that it names.
    if spec.payload or parent.payload or not _images(spec) <= _images(parent):
        problem = f"needs {login} in its own run.secrets to use it for this image"
        raise _refusal("run.image_pull_secret", problem)


def _images(spec: TaskSpec) -> set[str]:
    return {spec.run.image, *(variant.image for variant in spec.run.variants)} - {""}


def _check_volumes(spec: TaskSpec, parent: TaskSpec) -> None:
    """Paths do not matter, because a node mounts the whole volume."""
    mounted = [item for _, item in items_of(parent) if item.uri.startswith(VOLUME)]
    for field, item in items_of(spec):
        if not item.uri.startswith(VOLUME):
            continue
        name, _ = volume_of(item)
        modes = [each.mode for each in mounted if volume_of(each)[0] == name]
        if not modes:
            raise _refusal(f"{field}.uri", f"does not have the volume {name}")
        if item.mode == WRITE and WRITE not in modes:
            raise _refusal(f"{field}.mode", f"cannot write to the volume {name}")


def _placement(own: Placement, parent: Placement) -> Placement:
    def allowed(regions: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(r for r in regions if r not in never and (r in parent.only or not parent.only))

    never = tuple(dict.fromkeys((*own.never, *parent.never)))
    only = allowed(own.only or parent.only)
    if (own.only or parent.only) and not only:
        raise _refusal("placement", "may use none of these regions")
    if allowed(own.prefer) != own.prefer:
        raise _refusal("placement.prefer", "may not use all of these regions")
    return changed(own, only=only, never=never)


def _residency(parent: TaskSpec) -> Residency:
    """Whatever a run uploads may come from its inputs, so their data class applies too."""
    classes = {parent.residency.data_class, *(i.data_class for _, i in items_of(parent))} - {""}
    if len(classes) > 1:
        raise _refusal("residency.data_class", "has several data classes, and a task has only one")
    return changed(parent.residency, data_class=min(classes, default=""))


def _refusal(field: str, problem: str) -> IntertieError:
    message = f"{field}: the workspace or task that submits {problem}."
    return error(Reason.PERMISSION_DENIED, message, remedy=f"Remove it, or {_FROM_OUTSIDE}.")
