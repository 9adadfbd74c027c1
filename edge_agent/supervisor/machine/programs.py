"""Find a task's program as execvp(3) does, and explain why it cannot run."""

import errno
import os
from collections.abc import Iterator, Mapping


def candidates(name: str, environment: Mapping[str, str]) -> Iterator[str]:
    """Yield the paths to try, in order. Lazy, because a task's PATH may be long."""
    if os.path.dirname(name):
        yield name
        return
    for directory in environment.get("PATH", os.defpath).split(":"):
        yield os.path.join(directory, name)


def find(name: str, environment: Mapping[str, str], where: str) -> str:
    """Return a program's name, or its path if PATH has several programs of that name.

    Raises:
        OSError: Executing it would fail, as far as its file shows that.
    """
    found = [path for path in candidates(name, environment) if os.path.exists(path)]
    if not found and "/" in name and _is_out_of_reach(name):
        raise OSError(errno.EACCES, f"cannot run {name!r}: the task's user may not enter its path")
    if not found:
        raise not_found(name, environment, where)
    path = next((p for p in found if os.path.isfile(p) and os.access(p, os.X_OK)), None)
    if path is None:
        raise cannot_run(found[0], errno.EACCES, where)
    if os.access(path, os.R_OK):  # A binary need not be readable.
        _check_format(path, where)
    is_unique = all(os.path.samestat(os.lstat(path), os.lstat(other)) for other in found)
    return name if is_unique else os.path.join(os.curdir, path)


def _check_format(path: str, where: str) -> None:
    line = _first_line(path)
    if line.startswith("#!"):
        if not os.path.exists(line[2:].replace("\t", " ").strip(" ").partition(" ")[0]):
            raise cannot_run(path, errno.ENOENT, where)
    elif not line.startswith("\x7fELF"):
        raise cannot_run(path, errno.ENOEXEC, where)


def not_found(name: str, environment: Mapping[str, str], where: str) -> OSError:
    """Return the error for a missing program. `where` is a phrase such as `on the node`."""
    message = f"executable {name!r} does not exist {where}"
    if "/" not in name:
        message += f" in PATH={environment.get('PATH', os.defpath)}"
        if os.path.isfile(name):
            message += f"; write ./{name} to run the file in the work directory"
    elif not os.path.isabs(name):
        message += f"; the command starts in {os.getcwd()}, which run.cwd can change"
    return FileNotFoundError(errno.ENOENT, message)


def cannot_run(path: str, number: int, where: str) -> OSError:
    """Return the error for a program that exists, but whose exec fails with this errno."""
    reason = os.strerror(number)
    if number == errno.ENOENT:
        line = _first_line(path)
        needed = f"interpreter {line[2:]!r}" if line.startswith("#!") else "dynamic loader"
        reason = f"its {needed} does not exist {where}"
    elif number == errno.ENOEXEC:
        reason = "unknown format; a script needs a #! line, a binary the node's architecture"
    elif number == errno.EACCES:
        reason = "permission denied; it must be executable (chmod +x) for the task's user"
    return OSError(number, f"cannot run {path!r}: {reason}")


def _is_out_of_reach(path: str) -> bool:
    try:
        os.stat(path)
    except (OSError, ValueError) as error:
        return isinstance(error, PermissionError)
    return False


def _first_line(path: str) -> str:
    with open(path, "rb") as file:
        return os.fsdecode(file.readline(256)).rstrip("\n")
