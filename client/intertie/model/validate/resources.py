"""Validation of resources and variants, including variants that can never be chosen."""

import re
from collections.abc import Sequence

from intertie.model.lists import model_error
from intertie.model.pool import LEVELS, WHOLE
from intertie.model.requires import parse_requirement, requirement_error
from intertie.model.runtimes import ANY_RUNTIME, runtime_requirement
from intertie.model.sharing import (
    CHECKPOINT_DIRECTORY,
    MERGE_REMOVED,
    OUTPUT_DIRECTORY,
    normalized_directory,
)
from intertie.model.spec import (
    Accelerators,
    Gang,
    GangDirectories,
    Isolation,
    Resources,
    RestoreScope,
    TaskSpec,
    Variant,
    When,
)
from intertie.model.tags import NUMBER_FORMATS
from intertie.model.texts import relative_path_error
from intertie.model.validate import limits
from intertie.model.validate.violations import Violations
from intertie.model.variants import max_nodes, variant_specs

_SOFTWARE = re.compile(r"[a-z][a-z0-9_.-]{0,62}( ?(>=|<=|==|>|<) ?[0-9][0-9A-Za-z.+-]{0,31})?")
_MAX_BANDWIDTH = 100_000

_NO_ACCELERATORS = Resources().accelerators
"""Most specs share this default object, so an identity check can skip its validation."""


def check_resources(spec: TaskSpec, violations: Violations) -> None:
    """Check `resources`, `gang`, `requires`, `run.network` and `run.variants`."""
    _check_node_resources("resources", spec.resources, violations)
    if spec.requires:
        has_devices = all(_has_devices(each.resources) for each in variant_specs(spec))
        _check_requires("requires", spec.requires, has_devices, violations)
    if spec.gang is not None:
        _check_gang("gang", spec.gang, violations)
        _check_shared("gang.shared", spec.gang, spec, violations)
    if spec.run.network not in ("", "none", "internet"):
        violations.add("run.network", f"{spec.run.network[:40]!r} is not none or internet")
    elif spec.run.network == "none" and max_nodes(spec) > 1:
        violations.contradiction("run.network", "is none, but the ranks of a gang need a network")
    variants = spec.run.variants
    for i, variant in enumerate(variants):
        field = f"run.variants[{i}]"
        if variant.resources is not None:
            _check_node_resources(f"{field}.resources", variant.resources, violations)
        if variant.gang is not None:
            _check_gang(f"{field}.gang", variant.gang, violations)
            _check_shared(f"{field}.gang.shared", variant.gang, spec, violations)
        _check_condition(f"{field}.when", variant.when, violations)
        resources = variant.resources or spec.resources
        requires = variant.when.requires
        _check_requires(f"{field}.when.requires", requires, _has_devices(resources), violations)
        _check_variant_can_match(field, variant, resources, violations)
        for j, earlier in enumerate(variants[:i]):
            if _shadows(earlier, variant):
                violations.contradiction(
                    field, f"can never be chosen because run.variants[{j}] always matches first"
                )
                break


def _check_gang(field: str, gang: Gang, violations: Violations) -> None:
    if not 1 <= gang.nodes <= limits.MAX_GANG:
        violations.add(f"{field}.nodes", f"{gang.nodes} is not between 1 and {limits.MAX_GANG}")
    levels = ("node", *LEVELS)
    required = gang.topology.required
    preferred = gang.topology.preferred
    for name, level in (("required", required), ("preferred", preferred)):
        if level and level not in levels:
            message = f"{level[:40]!r} is not one of {', '.join(levels)}"
            violations.add(f"{field}.topology.{name}", message)
    if required == "node" and gang.nodes > 1:
        message = f"is node, but gang.nodes is {gang.nodes}; use rack or block"
        violations.contradiction(f"{field}.topology.required", message)
    elif required in levels and preferred in levels[levels.index(required) + 1 :]:
        message = f"is {preferred}, which is wider than the required {required}"
        violations.contradiction(f"{field}.topology.preferred", message)


def _check_shared(field: str, gang: Gang, spec: TaskSpec, violations: Violations) -> None:
    if gang.directories is GangDirectories.MERGED:
        violations.add("checkpoint.restore", f"(or gang.directories: merged) {MERGE_REMOVED}")
    elif gang.nodes > 1 and spec.checkpoint and spec.checkpoint.restore is RestoreScope.OWN:
        violations.add("checkpoint.restore", MERGE_REMOVED)
    entries = gang.shared or ()
    paths = list(map(normalized_directory, entries))
    for i, path in enumerate(paths):
        is_named = path in (CHECKPOINT_DIRECTORY, OUTPUT_DIRECTORY)
        is_plain = path == "." or not (relative_path_error(path) or set(path) & set("$*?~"))
        others = paths[:i] + paths[i + 1 :]
        is_nested = any(f"{path}/".startswith(f"{other}/") for other in others)
        if not entries[i] or not (is_named or is_plain):
            violations.add(
                f"{field}[{i}]",
                f"{entries[i][:80]!r} is not {CHECKPOINT_DIRECTORY}, {OUTPUT_DIRECTORY} or a "
                "path in the work directory, such as `out`",
            )
        elif is_nested or ("." in others and not is_named):
            violations.add(f"{field}[{i}]", "is within another entry; remove it")


def _check_node_resources(field: str, resources: Resources, violations: Violations) -> None:
    if resources.can_grow and resources.shm > limits.MIN_BYTES:
        resources = resources.filled(memory=resources.shm)
    resources = resources.filled()
    if not limits.MIN_CPU <= resources.cpu <= limits.MAX_CPU:
        violations.add(
            f"{field}.cpu", f"{resources.cpu / 1000:g} is not between 0.01 and 10000 cores"
        )
    for name, value in (("memory", resources.memory), ("disk", resources.disk)):
        if not limits.MIN_BYTES <= value <= limits.MAX_BYTES:
            violations.add(
                f"{field}.{name}",
                f"{value} bytes is not between 1 MiB and 1 PiB",
                remedy="Add a unit to the size, for example 512MiB.",
            )
    if resources.shm and not 0 < resources.shm <= resources.memory:
        violations.add(
            f"{field}.shm",
            f"must be between 0 and {field}.memory, because shared memory counts as memory",
            remedy="Raise memory, or remove shm: by default /dev/shm is as large as memory.",
        )
    _check_name_list(f"{field}.architecture", resources.architecture, violations)
    if resources.accelerators is not _NO_ACCELERATORS:
        _check_accelerators(f"{field}.accelerators", resources.accelerators, violations)


def _has_devices(resources: Resources) -> bool:
    return bool(resources.accelerators.count) or resources.accelerators.is_share


def _check_requires(
    field: str, requires: Sequence[str], has_devices: bool, violations: Violations
) -> None:
    for i, text in enumerate(requires):
        if problem := requirement_error(text):
            violations.add(
                f"{field}[{i}]",
                problem,
                remedy="See docs/reference/capability-tags.md for the available tags.",
            )
        elif not has_devices and (name := parse_requirement(text).name) in NUMBER_FORMATS:
            violations.contradiction(
                f"{field}[{i}]",
                f"{name} describes an accelerator, but applies to a run that requests none",
                remedy="Set resources.accelerators, or move it to when.requires of a variant.",
            )


def _check_accelerators(field: str, requested: Accelerators, violations: Violations) -> None:
    if not 0 <= requested.count <= limits.MAX_DEVICES:
        violations.add(
            f"{field}.count",
            f"{requested.count} is not between 0 and {limits.MAX_DEVICES}",
            remedy="For a model, write its whole name and a count, such as 'RTX 4090:1'.",
        )
    if requested.memory and not limits.MIN_BYTES <= requested.memory <= limits.MAX_BYTES:
        violations.add(
            f"{field}.memory",
            f"{requested.memory} bytes is not between 1 MiB and 1 PiB",
            remedy="Add a unit to the size, for example 80GB.",
        )
    _check_name_list(f"{field}.model", requested.model, violations)
    _check_name_list(f"{field}.vendor", requested.vendor, violations)
    if requested.runtime not in ("", ANY_RUNTIME) and not runtime_requirement(requested.runtime):
        violations.add(
            f"{field}.runtime",
            f"{requested.runtime[:40]!r} is not a runtime",
            remedy="Use a major version of CUDA, such as cuda13, or rocm, cann, neuware or any.",
        )
    if not 0 <= requested.fraction <= WHOLE:
        violations.add(
            f"{field}.fraction",
            f"{requested.fraction / WHOLE:g} is not between 0.001 and 1",
            remedy=f"Request several devices with {field}.count.",
        )
    for name, unit in (("min_tflops", "TFLOPS"), ("min_memory_bandwidth", "GB/s")):
        if not 0 <= (value := getattr(requested, name)) <= _MAX_BANDWIDTH:
            violations.add(f"{field}.{name}", f"{value} is not between 0 and 100000 {unit}")
    if not 0 <= requested.min_bandwidth <= _MAX_BANDWIDTH:
        message = f"{requested.min_bandwidth} is not between 0 and {_MAX_BANDWIDTH} GB/s"
        violations.add(f"{field}.min_bandwidth", message)
    elif requested.min_bandwidth and requested.count < 2:
        violations.contradiction(
            f"{field}.min_bandwidth",
            f"applies between the devices of a node, but {field}.count is below 2; between nodes, "
            "use requires: [network_bandwidth>=400]",
        )
    _check_count_is_consistent(field, requested, violations)


def _check_count_is_consistent(field: str, requested: Accelerators, violations: Violations) -> None:
    if requested.is_share:
        if requested.count > 1:
            message = f"is a share of one device, but {field}.count is {requested.count}"
            violations.contradiction(f"{field}.fraction", message)
        return
    if requested.isolation is not Isolation.NONE:
        message = f"applies only to a share; set {field}.fraction, or remove it"
        violations.contradiction(f"{field}.isolation", message)
    for name in ("model", "vendor", "runtime", "min_tflops", "min_memory_bandwidth"):
        if getattr(requested, name) and requested.count == 0:
            violations.contradiction(f"{field}.{name}", f"is set, but {field}.count is 0")


def _check_condition(field: str, when: When, violations: Violations) -> None:
    _check_name_list(f"{field}.vendor", when.vendor, violations)
    _check_name_list(f"{field}.architecture", when.architecture, violations)
    for i, condition in enumerate(when.software):
        if not _SOFTWARE.fullmatch(condition):
            violations.add(
                f"{field}.software[{i}]",
                f"{condition[:80]!r} is not a software requirement such as cuda or cuda>=12.4",
            )


def _check_variant_can_match(
    field: str, variant: Variant, resources: Resources, violations: Violations
) -> None:
    pairs = (
        ("vendor", variant.when.vendor, resources.accelerators.vendor),
        ("architecture", variant.when.architecture, resources.architecture),
    )
    for name, when, requested in pairs:
        if when and requested and not set(when) & set(requested):
            violations.contradiction(
                f"{field}.when.{name}",
                f"{', '.join(when)} conflicts with its resources ({', '.join(requested)})",
            )
    if variant.when.vendor and not _has_devices(resources):
        violations.contradiction(
            f"{field}.when.vendor", "is set, but the variant requests no accelerators"
        )


def _shadows(earlier: Variant, later: Variant) -> bool:
    """Return whether `earlier` is as large, as fast, and matches wherever `later` does."""
    if earlier.resources != later.resources or earlier.gang != later.gang:
        return False
    if (later.speed or WHOLE) > (earlier.speed or WHOLE):
        return False
    one, other = earlier.when, later.when
    return (
        _is_superset(one.vendor, other.vendor)
        and _is_superset(one.architecture, other.architecture)
        and set(one.software) <= set(other.software)
        and set(one.requires) <= set(other.requires)
    )


def _is_superset(one: Sequence[str], other: Sequence[str]) -> bool:
    return not one or (bool(other) and set(other) <= set(one))


def _check_name_list(field: str, names: Sequence[str], violations: Violations) -> None:
    for i, entry in enumerate(names):
        if problem := model_error(entry):
            violations.add(f"{field}[{i}]", problem)
