"""Validation of the command, environment, files and outputs."""

import re
from collections.abc import Iterator, Mapping, Sequence

from intertie.base.values import changed
from intertie.model.manifest import entry_errors
from intertie.model.secrets import NAME, OPAQUE_ID
from intertie.model.spec import FileRef, Kind, OutputSpec, RunSpec, TaskSpec
from intertie.model.texts import path_conflicts, relative_path_error, text_error
from intertie.model.units import format_size
from intertie.model.validate import limits
from intertie.model.validate.software import check_software
from intertie.model.validate.task import check_duration
from intertie.model.validate.variants import smallest_disk
from intertie.model.validate.violations import Violations

RESERVED_ENV = "INTERTIE_"
"""Prefix of the variables that only the agent may set."""
DEVICE_ENV = ("CUDA_VISIBLE_DEVICES", "NVIDIA_VISIBLE_DEVICES", "ASCEND_RT_VISIBLE_DEVICES")
"""Variables that select the allocated devices; a task may only set them to the empty string."""
_SHELL_SYNTAX = re.compile(r"^~/|\$\{?[A-Z_]{2}|(?:^|[\]/])[^\]/{]*+\{[^\]/,]*+,")
"""`~/x`, `$VARIABLE` and `{a,b}`. Taken literally they would fail the task after its work.

Only the first brace of a name is tried, which keeps the time linear.
"""


def check_run(spec: TaskSpec, violations: Violations, *, packed: bool) -> Iterator[None]:
    """Check `run` and `outputs`."""
    run = spec.run
    if packed or spec.kind is not Kind.WORKSPACE:  # `create_workspace` adds a command.
        _check_entry_point(run, violations)
    _check_command("run.command", run.command, run, violations)
    for i, variant in enumerate(run.variants):
        _check_command(f"run.variants[{i}].command", variant.command, run, violations)
        yield
    env_bytes = _check_env("run.env", run.env, 0, violations)
    for i, variant in enumerate(run.variants):
        if variant.env:
            _check_env(f"run.variants[{i}].env", variant.env, env_bytes, violations)
            yield
    if run.secrets or run.secret_scope:
        _check_secrets(run, violations)
    if run.caches:
        _check_caches(run.caches, violations)
    yield from check_software(run, violations)
    check_duration("run.timeout", run.timeout, violations)
    if packed and run.workdir:
        violations.add("run.workdir", "must be packed into run.files by the client")
    yield from _check_files(run.files, violations, packed=packed)
    total = 0
    for ref in run.files:
        total += ref.size
    field, disk = smallest_disk(spec)
    if total > disk:
        message = f"run.files need {format_size(total)}, but {field} is {format_size(disk)}"
        violations.contradiction(field, message)
    if spec.outputs:
        yield from _check_outputs(spec.outputs, violations)


def _check_outputs(outputs: Sequence[OutputSpec], violations: Violations) -> Iterator[None]:
    size = sum(len(output.path.encode(errors="replace")) for output in outputs)
    if size > limits.MAX_OUTPUT_PATHS_BYTES:
        message = f"the paths have {size} bytes; the limit is {limits.MAX_OUTPUT_PATHS_BYTES}"
        violations.too_large("outputs", message, remedy="Name directories or use globs.")
        return
    for i, output in enumerate(outputs):
        yield
        problem = relative_path_error(output.path)
        if problem and (output.path or not output.uri):
            violations.add(f"outputs[{i}].path", problem)
        elif _SHELL_SYNTAX.search(output.path):
            violations.add(
                f"outputs[{i}].path",
                "cannot expand ~, variables or {a,b}: give one path or glob per entry, "
                "relative to the output directory",
            )
    for i, conflict in path_conflicts([output.path for output in outputs if output.path]):
        violations.contradiction(f"outputs[{i}].path", conflict)


def _check_caches(caches: Sequence[str], violations: Violations) -> None:
    paths = [path.removesuffix("/") for path in caches]
    for i, path in enumerate(paths):
        relative = path.removeprefix("~/" if path.startswith("~") else "/")
        if relative.startswith("~") or "$" in relative:
            message = "must be a directory such as ~/.cache or /opt/models, without variables"
            violations.add(f"run.caches[{i}]", message)
        elif problem := relative_path_error(relative):
            violations.add(f"run.caches[{i}]", problem)
    for i, conflict in path_conflicts(paths):
        violations.contradiction(f"run.caches[{i}]", conflict)


def _check_entry_point(run: RunSpec, violations: Violations) -> None:
    if run.command or run.image:
        return
    if not run.variants:
        violations.add("run", "needs a command or an image")
    for i, variant in enumerate(run.variants):
        if not (variant.command or variant.image):
            violations.add(f"run.variants[{i}]", "needs a command because run.command is not set")


def _check_command(
    field: str, command: Sequence[str], run: RunSpec, violations: Violations
) -> None:
    if not command:
        return
    if run.shell and len(command) != 1:
        violations.contradiction(
            field, f"has {len(command)} strings; with run.shell it must be one script"
        )
    if not command[0]:
        violations.add(f"{field}[0]", "must not be empty")
    joined = "".join(command)
    if text_error(joined):
        for i, argument in enumerate(command):
            if problem := text_error(argument):
                violations.add(f"{field}[{i}]", problem)
        return
    size = (len(joined) if joined.isascii() else len(joined.encode())) + len(command)
    if size > limits.MAX_ARGV_BYTES:
        violations.too_large(
            field,
            f"is {size} bytes long; the limit is {limits.MAX_ARGV_BYTES}",
            remedy="Put long input into a file.",
        )


def _check_env(field: str, env: Mapping[str, str], total: int, violations: Violations) -> int:
    """Check variables that are added to `total` bytes of others. Return the new total."""
    for name, value in env.items():
        if not (name.isascii() and name.isidentifier()):
            violations.add(field, f"{name[:80]!r} is not a valid variable name")
        elif name.startswith(RESERVED_ENV):
            violations.add(
                f"{field}.{name[:80]}", f"names that start with {RESERVED_ENV} are set by the agent"
            )
        elif name in DEVICE_ENV and value:
            violations.add(
                f"{field}.{name}",
                "is set by the agent to the devices allocated to the task; remove it and use "
                "resources.accelerators",
            )
        elif problem := text_error(value):
            violations.add(f"{field}.{name[:80]}", problem)
        else:
            size = len(name) + (len(value) if value.isascii() else len(value.encode())) + 2
            total += size
            if size > limits.MAX_ENV_VARIABLE_BYTES:
                violations.too_large(
                    f"{field}.{name[:80]}",
                    f"is {size} bytes long; the limit is {limits.MAX_ENV_VARIABLE_BYTES}",
                )
    if total > limits.MAX_ENV_BYTES:
        violations.too_large(
            field,
            f"is {total} bytes long; the limit is {limits.MAX_ENV_BYTES}",
            remedy="Put long values into a file.",
        )
    return total


def secret_name_error(name: str) -> str:
    """Return why a name cannot be that of a secret, or "" if it can.

    An invalid name is not quoted, because it may be a value that was given by mistake.
    """
    if not NAME.fullmatch(name):
        return "must be the name of a variable: up to 128 letters, digits and _, such as HF_TOKEN"
    if name.startswith(RESERVED_ENV) or name in DEVICE_ENV:
        return f"{name} is set by the agent"
    return ""


def _check_secrets(run: RunSpec, violations: Violations) -> None:
    if run.secret_scope and not OPAQUE_ID.fullmatch(run.secret_scope):
        violations.add("run.secret_scope", "is set only by the SDK")
    for i, name in enumerate(run.secrets):
        if problem := secret_name_error(name):
            violations.add(f"run.secrets[{i}]", problem)
        elif name in run.secrets[:i]:
            violations.add(f"run.secrets[{i}]", f"{name} is listed twice")
        elif name in run.env:
            violations.contradiction(f"run.secrets[{i}]", f"{name} is also set in run.env")


def _check_files(
    files: Sequence[FileRef], violations: Violations, *, packed: bool
) -> Iterator[None]:
    for i, ref in enumerate(files):
        yield
        # A tree needs a digest and a size, like a file.
        entry = changed(ref, path="tree", directory=False) if ref.is_tree and ref.sha256 else ref
        for field, problem in entry_errors(entry, hashed=packed):
            violations.add(f"run.files[{i}].{field}", problem)
        if ref.size > limits.MAX_FILES_BYTES:
            violations.add(f"run.files[{i}].size", f"{ref.size} is not between 0 and 1 TiB")
    for i, conflict in path_conflicts([ref.path for ref in files]):
        violations.contradiction(f"run.files[{i}].path", conflict)
