"""Start a task from the checkpoint of another task (`resume_from`)."""

from federation.domain.routing.router import Router
from federation.domain.task_state.lifecycle import spec_of
from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.inputs import FEDERATION
from intertie.model.jurisdiction import covering
from intertie.model.spec import TaskSpec
from intertie.model.task import FIRST_EPOCH, Task
from intertie.model.token import Token
from intertie.model.validate import resource_request
from intertie.model.variants import is_portable, required_variant
from intertie.rules.residency import Constraints, constraints_of


def check_residency(source: Task, spec: TaskSpec) -> None:
    """Raise RESIDENCY_VIOLATION unless `spec` is at least as restricted as the source task."""
    assert source.spec is not None, "the server resolves shared specs"
    old, new = constraints_of(source.spec), constraints_of(spec)
    missing = []
    if old.within and not (new.within and all(covering(old.within, a) for a in new.within)):
        missing.append(f"residency.within: [{', '.join(old.within)}]")
    if not all(covering(new.not_within, area) for area in old.not_within):
        missing.append(f"residency.not_within: [{', '.join(old.not_within)}]")
    missing += [f"residency.data_class: {name}" for name in sorted(_classes(old) - _classes(new))]
    if missing:
        raise error(
            Reason.RESIDENCY_VIOLATION,
            f"resume_from: the checkpoint of {source.name} is more restricted than this task.",
            remedy=f"Set {' and '.join(missing)}.",
        )


def _classes(constraints: Constraints) -> set[str]:
    return {constraints.data_class, *(item.data_class for item in constraints.sources)} - {""}


def matching_variant(source: Task, spec: TaskSpec) -> int:
    """Return the variant of `spec` that may resume the source's checkpoint, or -1 if all may.

    Raises:
        IntertieError: INVALID_FIELD if none has the conditions of the variant that wrote it.
    """
    if (written := required_variant(source)) is None or is_portable(spec):
        return -1
    old = spec_of(source)
    writer = old.run.variants[written]
    matches = [i for i, variant in enumerate(spec.run.variants) if variant.when == writer.when]
    if named := [i for i in matches if writer.name and spec.run.variants[i].name == writer.name]:
        return named[0]
    if len(matches) > 1 or sum(variant.when == writer.when for variant in old.run.variants) > 1:
        matches = [i for i in matches if _hardware(spec, i) == _hardware(old, written)]
    if not matches:
        raise error(
            Reason.INVALID_FIELD,
            f"resume_from: run.variants[{written}] of {source.name} wrote the checkpoint.",
            remedy="Add a variant with the same `when`, accelerators and gang size, or set "
            "`checkpoint.portable: true`.",
        )
    return matches[0]


def _hardware(spec: TaskSpec, variant: int) -> tuple[object, ...]:
    """Return what tells variants with equal conditions apart. Recovery can change their memory."""
    request = resource_request(spec, variant)
    return request.nodes, request.devices, request.device_models, request.device_vendors


def resume_from(task: Task, source: Task, router: Router, now: Now) -> Task:
    """Give a new task the source's checkpoint, and exclude the regions that it may not enter."""
    assert source.checkpoint is not None, "the server refuses a source without a checkpoint"
    checkpoint = changed(source.checkpoint, token=Token(FIRST_EPOCH, 0))
    origin = source.checkpoint_origin
    if origin is not None:
        origin = changed(origin, variant=matching_variant(source, spec_of(task)))
    task = changed(
        task, checkpoint=checkpoint, resumed_from=origin, inherited_writers=source.writers
    )
    regions = router.places.keys() - {FEDERATION}
    forbidden = sorted(r for r in regions if not router.checkpoint_for(task, r, now))
    return changed(task, excluded=tuple(forbidden))
