"""Warn before a submission if a task seems to need local files or a shell that it will not get."""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from intertie.cli.printing import print_notice
from intertie.errors import invalid
from intertie.model.spec import TaskSpec
from intertie.model.texts import abbreviated
from intertie.sdk.ignore import IgnoreRules

_ENVIRONMENT_FILES = ("uv.lock", "requirements.txt", "environment.yml")
_SHELL_OPERATORS = frozenset({"&&", "|", ">"})
_SCRIPT = re.compile(r"[\w.][\w./-]{0,200}\.(py|sh|R|jl|ipynb)")
_PYTHON = re.compile(r"python[0-9.]*|torchrun|accelerate|deepspeed|pytest")


def warn_about_mistakes(specs: Sequence[TaskSpec], base: Path) -> None:
    """Print the cause and the fix of each problem. The specs' paths are relative to `base`."""
    steps: dict[str, list[str]] = {}
    for spec in specs:
        for problem in _problems(spec, base, is_step=len(specs) > 1):
            steps.setdefault(problem, []).append(spec.name)
    for problem, names in steps.items():
        where = f"{abbreviated(names)}: " if len(specs) > 1 else ""
        print_notice(f"warning: {where}{problem}")


def check_not_uploaded(env_files: Sequence[Path], specs: Sequence[TaskSpec], base: Path) -> None:
    """Refuse to upload a file of `--env-file` that has credentials with a work directory."""
    workdirs = {(base / spec.run.workdir).resolve() for spec in specs if spec.run.workdir}
    for file in env_files:
        path = file.resolve()
        if any(_is_uploaded(path, workdir) for workdir in workdirs):
            raise invalid(
                "--env-file",
                f"{file} has credentials, and would be uploaded with the work directory",
                remedy="List it in .intertieignore, or name it .env.",
            )


def _is_uploaded(file: Path, workdir: Path) -> bool:
    if workdir not in file.parents:
        return False
    rules = IgnoreRules(workdir)
    steps = [path for path in (*reversed(file.parents), file) if workdir in path.parents]
    return not any(rules.excludes(str(path), is_directory=path != file) for path in steps)


def _problems(spec: TaskSpec, base: Path, *, is_step: bool) -> Iterator[str]:
    run = spec.run
    if run.command and not (run.shell or run.image):  # An entrypoint may take any arguments.
        program = run.command[0]
        if "=" in program and " " not in program:
            yield "the command starts with a variable. Set it with --env or run.env."
        elif " " in program or not _SHELL_OPERATORS.isdisjoint(run.command):
            yield "no shell reads the command. Use `-- sh -c 'TEXT'`, or `shell: true` below `run`."
    words = " ".join(run.command).split()
    scripts = [word for word in words if _SCRIPT.fullmatch(word) and (base / word).is_file()]
    if scripts and not (run.workdir or run.files or run.cwd):
        yield f"{scripts[0]} is not uploaded. Add `workdir: .` below `run`."
    has_software = run.python or run.image or run.setup or run.variants
    if run.workdir and not has_software and any(map(_PYTHON.fullmatch, words)):
        found = [name for name in _ENVIRONMENT_FILES if (base / run.workdir / name).is_file()]
        if found:
            # The option would also replace the packages of the other steps.
            option = "" if is_step else f"--requirements {found[0]}, or "
            yield (
                f"the packages of {found[0]} are not installed. "
                f"Add {option}`python: {found[0]}` below `run`."
            )
