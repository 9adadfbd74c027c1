"""The number of entries in each list of a spec. Nothing else is done before this check."""

from collections.abc import Iterator, Sized
from typing import Any

from intertie.model.features import MAX_FEATURES
from intertie.model.gateway import PAYLOAD_COPIES
from intertie.model.links import MAX_LINKS
from intertie.model.secrets import MAX_SECRETS_PER_TASK
from intertie.model.sharing import MAX_SHARED
from intertie.model.validate import limits
from intertie.model.validate.limits import MAX_LIST
from intertie.model.validate.violations import Violations

_REMEDIES = {
    "run.files": "Upload them with run.workdir, or pack them into an archive.",
    "run.python.requirements": "Use a requirements file.",
    "data (the parts of all uploaded directories)": "Upload their parent as one input.",
    "depends_on": "Use an array, which counts as one dependency.",
    "matrix.values": "Use array, and look up the values by $INTERTIE_ARRAY_INDEX.",
}

_Lists = Iterator[tuple[str, Sized, int]]


def check_counts(spec: Any) -> None:  # noqa: ANN401 - both types have the same field names
    """Raise TOO_LARGE if a list is too long. The time does not depend on how long it is.

    Args:
        spec: A `TaskSpec`, or its protobuf message, which takes longer to convert than to check.
    """
    _check(_outer_lists(spec))
    if spec.matrix or spec.run.variants or spec.data or spec.model_weights:
        _check(_inner_lists(spec))


def _check(lists: _Lists) -> None:
    violations = Violations()
    for field, entries, limit in lists:
        if len(entries) > limit:
            message = f"{len(entries)} entries; the limit is {limit}"
            violations.too_large(field, message, _REMEDIES.get(field, ""))
    violations.raise_if_any()


def _outer_lists(spec: Any) -> _Lists:  # noqa: ANN401 - see check_counts
    run = spec.run
    yield "labels", spec.labels, limits.MAX_LABELS
    yield "annotations", spec.annotations, limits.MAX_ANNOTATIONS
    yield "matrix", spec.matrix, MAX_LIST
    yield "depends_on", spec.depends_on, MAX_LIST
    yield "connect", spec.connect, MAX_LINKS
    yield "run.command", run.command, limits.MAX_ARGUMENTS
    yield "run.entrypoint", run.entrypoint, MAX_LIST
    yield "run.caches", run.caches, limits.MAX_CACHES
    yield "run.variants", run.variants, limits.MAX_VARIANTS
    yield "run.files", run.files, limits.MAX_FILES
    yield "run.env", run.env, limits.MAX_ENV_VARIABLES
    yield "run.public_env", run.public_env, limits.MAX_ENV_VARIABLES
    yield "run.secrets", run.secrets, MAX_SECRETS_PER_TASK
    yield from _resource_lists("resources", spec.resources)
    yield from _gang_lists("gang", spec.gang)
    yield "requires", spec.requires, MAX_LIST
    yield "accept_writers", spec.accept_writers, MAX_LIST
    yield "placement.only", spec.placement.only, MAX_LIST
    yield "placement.never", spec.placement.never, MAX_LIST
    yield "placement.prefer", spec.placement.prefer, MAX_LIST
    yield "placement.only_nodes", spec.placement.only_nodes, MAX_LIST
    yield "placement.never_nodes", spec.placement.never_nodes, MAX_LIST
    yield "data", range(len(spec.data) + len(spec.model_weights)), MAX_LIST
    yield "outputs", spec.outputs, limits.MAX_OUTPUTS
    yield "residency.within", spec.residency.within, MAX_LIST
    yield "residency.not_within", spec.residency.not_within, MAX_LIST
    yield "tolerance.retry_on_exit_codes", spec.tolerance.retry_on_exit_codes, limits.MAX_EXIT_CODE
    if run.python is not None:
        yield from _python_lists("run.python", run.python)
    if run.build is not None:
        yield "run.build.files", run.build.files, MAX_LIST
    if spec.checkpoint is not None:
        yield "checkpoint.shards", spec.checkpoint.shards, MAX_LIST
        yield "checkpoint.ignore", spec.checkpoint.ignore, MAX_LIST
    if spec.latency is not None:
        yield "latency.measured", spec.latency.measured, limits.MAX_MEASURED
    if spec.service is not None:
        yield "service.replicas.regions", spec.service.replicas.regions, limits.MAX_SERVICE_REGIONS
        yield "service.cors", spec.service.cors, limits.MAX_CORS_ORIGINS
        yield "service.models", spec.service.models, limits.MAX_MODELS
    if spec.payload is not None:
        yield "payload.regions", spec.payload.regions, PAYLOAD_COPIES
        yield "payload.features", spec.payload.features, MAX_FEATURES


def _gang_lists(field: str, gang: Any) -> _Lists:  # noqa: ANN401 - see check_counts
    if gang is not None and gang.shared is not None:
        # The message wraps the list, to tell an empty one from none.
        yield f"{field}.shared", getattr(gang.shared, "values", gang.shared), MAX_SHARED


def _inner_lists(spec: Any) -> _Lists:  # noqa: ANN401 - see check_counts
    values = sum(len(parameter.values) for parameter in spec.matrix)
    yield "matrix.values", range(values), limits.MAX_MATRIX_VALUES
    conditions = 0
    for i, variant in enumerate(spec.run.variants):
        conditions += len(variant.when.software)
        field = f"run.variants[{i}]"
        yield f"{field}.command", variant.command, limits.MAX_ARGUMENTS
        for name in ("vendor", "architecture", "software"):
            yield f"{field}.when.{name}", getattr(variant.when, name), MAX_LIST
        yield from _gang_lists(f"{field}.gang", variant.gang)
        if variant.python is not None:
            yield from _python_lists(f"{field}.python", variant.python)
        if variant.build is not None:
            yield f"{field}.build.files", variant.build.files, MAX_LIST
        if variant.resources is not None:
            yield from _resource_lists(f"{field}.resources", variant.resources)
            conditions += len(variant.resources.accelerators.model)
    requires = len(spec.requires) + sum(len(each.when.requires) for each in spec.run.variants)
    yield "requires (with that of all variants)", range(requires), MAX_LIST
    variables = len(spec.run.env) + sum(len(variant.env) for variant in spec.run.variants)
    yield "run.env (with that of all variants)", range(variables), limits.MAX_ENV_VARIABLES
    name = "run.variants (software and models together)"
    yield name, range(conditions), limits.MAX_VARIANT_CONDITIONS
    for field in ("data", "model_weights"):
        for i, item in enumerate(getattr(spec, field)):
            yield f"{field}[{i}].at", item.at, MAX_LIST


def _python_lists(field: str, python: Any) -> _Lists:  # noqa: ANN401 - see check_counts
    yield f"{field}.requirements", python.requirements, limits.MAX_REQUIREMENTS
    yield f"{field}.extras", python.extras, MAX_LIST
    yield f"{field}.groups", python.groups, MAX_LIST


def _resource_lists(field: str, resources: Any) -> _Lists:  # noqa: ANN401 - see check_counts
    yield f"{field}.architecture", resources.architecture, MAX_LIST
    yield f"{field}.accelerators.model", resources.accelerators.model, MAX_LIST
    yield f"{field}.accelerators.vendor", resources.accelerators.vendor, MAX_LIST
