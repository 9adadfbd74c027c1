"""Read a task's files to plan its Python build, and copy those that the build needs.

The agent runs this module as a helper under the run's limits, because the task chooses how much
there is to parse and to hash. It reads a `PlanRequest` and prints a `PlanResult`, both as JSON.
"""

import hashlib
import os
import shutil
import sys
from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path

import msgspec

from edge_agent.software.build_plan import BuildPlan, plan_build
from intertie.base.text_input import decode_text
from intertie.base.values import Value
from intertie.errors import IntertieError, invalid
from intertie.model.spec import PythonSpec
from intertie.tree.paths import local_name

MAX_INPUT_BYTES = 32 << 20
_MAX_PLAN_BYTES = 64 << 10


class PlanRequest(Value, frozen=True, kw_only=True):
    """What to plan.

    Attributes:
        python: The task's `run.python`.
        work: The run's work directory.
        excluded: The paths of the task's data in it, which a build does not get.
        variables: The task's variables that contain no secret.
        pin: The versions to install, or empty for the newest.
        source: If set, a new directory that receives the task's files.
        home: With `source`, a new directory that receives the files for uv.
        uid: The owner of these directories, or None for this user.
    """

    python: PythonSpec
    work: str
    excluded: tuple[str, ...]
    variables: Mapping[str, str]
    pin: str = ""
    source: str = ""
    home: str = ""
    uid: int | None = None


class PlanResult(Value, frozen=True, kw_only=True):
    """A plan, or the user's error, or an error number.

    `digest` covers the files that determine the dependencies, and `code_digest` all of the build's.
    """

    plan: BuildPlan | None = None
    digest: str = ""
    code_digest: str = ""
    problem: str = ""
    errno: int | None = None


def _plan(request: PlanRequest) -> PlanResult:
    work, python = Path(request.work), request.python
    files = _list_files(work, {work / local_name(path) for path in request.excluded})
    if python.file and python.file not in files:
        raise invalid("run.python.file", f"{python.file} is not in the work directory")
    inputs = plan_build(python, files, partial(_read, work), request.variables, request.pin)
    plan = inputs.plan
    if len(repr(plan)) > _MAX_PLAN_BYTES:
        raise invalid("run.python", "names too many indexes, hosts, options or variables")
    if request.source:
        _copy(request, files if plan.is_local else (), inputs.written)
        return PlanResult(plan=plan)
    digest = hashlib.sha256()
    code_digest = hashlib.sha256()
    for name in sorted(files if plan.is_local else inputs.key_files):
        entry = os.fsencode(f"{name}\0{_digest(work / name)}\0")
        code_digest.update(entry)
        if name in inputs.key_files:
            digest.update(entry)
    return PlanResult(plan=plan, digest=digest.hexdigest(), code_digest=code_digest.hexdigest())


def _list_files(work: Path, excluded: Collection[Path]) -> set[str]:
    """Return the relative paths of all files and links, except those of the task's data."""
    found, pending = set(), [work]
    while pending:
        for path in pending.pop().iterdir():
            if path in excluded:
                continue
            if path.is_symlink() or path.is_file():
                found.add(str(path.relative_to(work)))
            elif path.is_dir():
                pending.append(path)
    return found


def _read(work: Path, name: str) -> str:
    path = work / name
    if path.is_symlink() or path.stat().st_size > MAX_INPUT_BYTES:
        raise invalid("run.python", f"{name} must be a regular file of at most 32 MiB")
    return decode_text(path.read_bytes(), name, "replace")


def _digest(path: Path) -> str:
    if path.is_symlink():
        return f"link:{path.readlink()}"
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _copy(request: PlanRequest, files: Collection[str], written: Mapping[str, str]) -> None:
    source = Path(request.source)
    home = Path(request.home)
    for path in (source, home):
        path.mkdir(parents=True)
    copies: dict[int, Path] = {}
    for name in files:
        original = Path(request.work, name)
        copy = source / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        # `resources.disk` has counted hard links once, so separate copies could fill the disk.
        first = copies.setdefault(original.lstat().st_ino, copy)
        if first == copy:
            shutil.copy(original, copy, follow_symlinks=False)
        else:
            os.link(first, copy, follow_symlinks=False)
    for name, text in written.items():
        (home / name).write_text(text, encoding="utf-8")
    if request.uid is not None:
        for path in (source, home, *source.rglob("*"), *home.iterdir()):
            os.lchown(path, request.uid, request.uid)


def main() -> None:
    """Answer the request on standard input."""
    try:
        result = _plan(msgspec.json.decode(sys.stdin.buffer.read(), type=PlanRequest))
    except IntertieError as exc:
        result = PlanResult(problem=str(exc)[:1_000].encode(errors="replace").decode())
    except RecursionError:
        result = PlanResult(problem="run.python: the task's directories are nested too deeply")
    except OSError as exc:
        result = PlanResult(errno=exc.errno)
    sys.stdout.buffer.write(msgspec.json.encode(result))


if __name__ == "__main__":
    main()
