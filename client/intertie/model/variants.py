"""Apply a variant to a task, and decide which variant may resume a checkpoint.

Code that concerns one run reads `with_variant(spec, run.variant)`. Code that concerns every
possible run reads `variant_specs(spec)`. See docs/tasks/variants.md.
"""

from intertie.base.values import changed
from intertie.model.spec import TaskSpec
from intertie.model.task import Task

VARIANT_VARIABLE = "INTERTIE_VARIANT"


def with_variant(spec: TaskSpec, index: int) -> TaskSpec:
    """Return the spec of a run of one variant. The result has no variants, and is not signed.

    An index of -1 selects the first variant. A spec without variants is returned as it is.
    """
    run = spec.run
    if not run.variants:
        return spec
    variant = run.variants[max(index, 0)]
    estimate = spec.estimate
    if estimate is not None and variant.speed > 0:
        estimate = changed(estimate, duration=estimate.duration * 1000 // variant.speed, on="")
    return changed(
        spec,
        run=changed(
            run,
            command=variant.command or run.command,
            image=variant.image or run.image,
            python=variant.python or run.python,
            build=variant.build or run.build,
            setup=variant.setup or run.setup,
            env={**run.env, **variant.env} if variant.env else run.env,
            variants=(),
        ),
        resources=variant.resources or spec.resources,
        requires=(*spec.requires, *variant.when.requires),
        gang=variant.gang or spec.gang,
        estimate=estimate,
    )


def variant_specs(spec: TaskSpec) -> list[TaskSpec]:
    """Return the spec of each variant, or only the spec itself if it has none."""
    return [with_variant(spec, index) for index in range(len(spec.run.variants))] or [spec]


def variant_name(spec: TaskSpec, index: int) -> str:
    """Return the name of a variant, or else its index. The result is "" without variants."""
    index = max(index, 0)
    return (spec.run.variants[index].name or str(index)) if spec.run.variants else ""


def declared_speed(spec: TaskSpec, index: int) -> float:
    """Return the `speed` of a variant as a factor, or 0 if it declares none."""
    return spec.run.variants[max(index, 0)].speed / 1000 if spec.run.variants else 0.0


def max_nodes(spec: TaskSpec) -> int:
    """Return the largest number of nodes that a run of this spec can have."""
    return max(each.gang.nodes if each.gang else 1 for each in variant_specs(spec))


def is_portable(spec: TaskSpec) -> bool:
    """Return whether the task declares that all variants can read its checkpoints."""
    return spec.checkpoint is not None and spec.checkpoint.portable


def required_variant(task: Task) -> int | None:
    """Return the index of the only variant that may resume a task, or None if all may."""
    spec = task.spec
    if task.checkpoint is None or spec is None or len(spec.run.variants) < 2 or is_portable(spec):
        return None
    if task.checkpoint_origin:
        variant = task.checkpoint_origin.variant
    elif task.runs:
        # The run that wrote it is no longer listed, but all later runs had its variant.
        variant = task.runs[-1].variant
    else:
        return None
    return variant if variant >= 0 else None
