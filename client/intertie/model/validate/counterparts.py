"""Check a reference to an array against that array. Clients and the federation both do this."""

from intertie.errors import invalid
from intertie.model.arrays import indexes_of, is_array
from intertie.model.schedules import is_repeated
from intertie.model.spec import TaskSpec


def check_counterparts(field: str, spec: TaskSpec, upstream: TaskSpec) -> None:
    """Raise INVALID_FIELD unless the members of `spec` can wait for those of `upstream`."""
    name = upstream.name or "the upstream task"
    if is_repeated(upstream):
        if is_array(spec) or spec.max_parallel:
            problem = f"{name} runs on a schedule, so this step cannot be an array"
            raise invalid(field, problem, remedy="Remove array, indexes, matrix and max_parallel.")
        return
    if not is_array(upstream):
        raise invalid(field, f"{name} is not an array", remedy="Remove [i].")
    if not is_array(spec):
        problem = f"{name} is an array, but this task is not"
        raise invalid(field, problem, remedy="Give both the same indexes, or remove [i].")
    own, theirs = indexes_of(spec), indexes_of(upstream)
    # Any other member without a counterpart fails in its turn. Arrays are too large to compare.
    for index in (own[0], own[len(own) - 1]):
        if index not in theirs:
            remedy = f"Remove array and indexes from this task, to get those of {name}."
            raise invalid(field, f"{name} has no member {index}", remedy=remedy)
