"""Checks of what is run: command, environment, files, outputs."""

import re
from collections.abc import Sequence

from intertie.model.manifest import entry_errors
from intertie.model.spec import FileRef, RunSpec, TaskSpec
from intertie.model.texts import path_conflicts, relative_path_error, text_error
from intertie.model.validate import limits
from intertie.model.validate.task import check_duration
from intertie.model.validate.violations import Violations

RESERVED_ENV = "INTERTIE_"
"""Variables that the agent sets; a task may not."""
DEVICE_ENV = ("CUDA_VISIBLE_DEVICES", "NVIDIA_VISIBLE_DEVICES", "ASCEND_RT_VISIBLE_DEVICES")
"""Variables that select the allocated devices; a task may only set them to the empty string."""
_SHELL_SYNTAX = re.compile(r"^~/|\$\{?[A-Z_]{2}|\{[^\]/]*,[^/]*\}")
"""`~/x`, `$VARIABLE` and `{a,b}`. Taken literally they would fail the task after its work."""


def check_run(spec: TaskSpec, found: Violations, *, packed: bool) -> None:
    """Check `run` and `outputs`."""
    run = spec.run
    _what_runs(run, found)
    _command("run.command", run.command, run, found)
    for i, variant in enumerate(run.variants):
        _command(f"run.variants[{i}].command", variant.command, run, found)
    _env(run, found)
    check_duration("run.timeout", run.timeout, found)
    if packed and run.workdir:
        found.add("run.workdir", "must be packed into run.files by the client")
    _files(run.files, found, packed=packed)
    total = 0
    for ref in run.files:
        total += ref.size
    if total > spec.resources.disk:
        found.contradiction(
            "resources.disk",
            f"run.files take {total} bytes, more than the {spec.resources.disk} of resources.disk",
        )
    if len(spec.outputs) > limits.MAX_OUTPUTS:
        found.too_large("outputs", f"{len(spec.outputs)}; the limit is {limits.MAX_OUTPUTS}")
        return
    for i, output in enumerate(spec.outputs):
        fault = relative_path_error(output.path)
        if fault and (output.path or not output.uri):
            found.add(f"outputs[{i}].path", fault)
        elif _SHELL_SYNTAX.search(output.path):
            found.add(
                f"outputs[{i}].path",
                "cannot expand ~, variables or {a,b}: give one path or glob per entry, "
                "relative to the output directory",
            )
    for i, why in path_conflicts([output.path for output in spec.outputs if output.path]):
        found.contradiction(f"outputs[{i}].path", why.replace("which is a file", "also an output"))


def _what_runs(run: RunSpec, found: Violations) -> None:
    if run.function and (run.command or run.image):
        other = "run.command" if run.command else "run.image"
        found.contradiction("run.function", f"excludes {other}: give one of them")
    if run.command or run.function or run.image:
        return
    if not run.variants:
        found.add("run", "needs one of command, image, function")
    for i, variant in enumerate(run.variants):
        if not (variant.command or variant.image):
            found.add(f"run.variants[{i}]", "needs a command, as run.command is not given")


def _command(field: str, command: Sequence[str], run: RunSpec, found: Violations) -> None:
    if not command:
        return
    if run.shell and len(command) != 1:
        found.contradiction(
            field, f"has {len(command)} strings; with run.shell it must be one script"
        )
    if not command[0]:
        found.add(f"{field}[0]", "must not be empty")
    if len(command) > limits.MAX_ARGUMENTS:
        found.too_large(field, f"{len(command)} arguments; the limit is {limits.MAX_ARGUMENTS}")
    joined = "".join(command)
    if text_error(joined):
        for i, argument in enumerate(command):
            if fault := text_error(argument):
                found.add(f"{field}[{i}]", fault)
        return
    size = (len(joined) if joined.isascii() else len(joined.encode())) + len(command)
    if size > limits.MAX_ARGV_BYTES:
        found.too_large(
            field,
            f"takes {size} bytes; the limit is {limits.MAX_ARGV_BYTES}",
            remedy="Put long input into a file.",
        )


def _env(run: RunSpec, found: Violations) -> None:
    if len(run.env) > limits.MAX_ENV_VARIABLES:
        found.too_large(
            "run.env", f"{len(run.env)} variables; the limit is {limits.MAX_ENV_VARIABLES}"
        )
    total = 0
    for name, value in run.env.items():
        if not (name.isascii() and name.isidentifier()):
            found.add("run.env", f"{name[:80]!r} is no name of a variable")
        elif name.startswith(RESERVED_ENV):
            found.add(
                f"run.env.{name[:80]}", f"names that begin with {RESERVED_ENV} are set by the agent"
            )
        elif name in DEVICE_ENV and value:
            found.add(
                f"run.env.{name}",
                "is set by the agent to the devices allocated to the task; remove it and use "
                "resources.accelerators",
            )
        elif fault := text_error(value):
            found.add(f"run.env.{name[:80]}", fault)
        else:
            size = len(name) + (len(value) if value.isascii() else len(value.encode())) + 2
            total += size
            if size > limits.MAX_ENV_VARIABLE_BYTES:
                found.too_large(
                    f"run.env.{name[:80]}",
                    f"takes {size} bytes; the limit is {limits.MAX_ENV_VARIABLE_BYTES}",
                )
    if total > limits.MAX_ENV_BYTES:
        found.too_large(
            "run.env",
            f"takes {total} bytes; the limit is {limits.MAX_ENV_BYTES}",
            remedy="Put long values into a file.",
        )


def _files(files: Sequence[FileRef], found: Violations, *, packed: bool) -> None:
    if len(files) > limits.MAX_FILES:
        found.too_large(
            "run.files",
            f"{len(files)} files; the limit is {limits.MAX_FILES}",
            remedy="Exclude some in .intertieignore, or pack them into an archive.",
        )
        return
    for i, ref in enumerate(files):
        for field, problem in entry_errors(ref, hashed=packed):
            found.add(f"run.files[{i}].{field}", problem)
        if ref.size > limits.MAX_FILES_BYTES:
            found.add(f"run.files[{i}].size", f"{ref.size} is not between 0 and 64 GiB")
    for i, why in path_conflicts([ref.path for ref in files]):
        found.contradiction(f"run.files[{i}].path", why)
