"""Stand in for the caller's script, and for Intertie's decorators, on a worker."""

import functools
import hashlib
import inspect
import linecache
import pickle
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from types import CodeType, FunctionType, ModuleType, NoneType
from typing import Any, NoReturn

from intertie.functions.exceptions import WorkerError

Places = Sequence[tuple[str, str]]
"""Directories of a worker, each with the text that stands for it in the caller's paths."""
REMOTE_METHODS = ("remote", "map", "spawn", "remote_async", "map_async", "spawn_async")
NESTED_CALL = "A worker cannot make remote calls, because it does not have your credentials."
NESTED_CALL_REMEDY = "Use .local() to run it on the same worker, or call it from your own process."
_RESTORE = """\
import pathlib, pickle
globals().update({
    name: value
    for data in pickle.loads(pathlib.Path(__file__).with_suffix(".pickle").read_bytes())
    for name, value in pickle.loads(data)[1].items()
})
"""


class ScriptModule(ModuleType):
    """The module `__main__`, in which pickle looks up the script's functions and classes."""

    def __init__(self, directory: Path) -> None:
        super().__init__("__main__")
        self.__directory = directory
        self.__pickles: dict[str, bytes] = {}

    def __call__(self, role: str, data: bytes) -> Any:
        """Load a pickle of `Shipment.dumps`, and define its names. They could hide a method."""
        value, names = pickle.loads(data)
        vars(self).update(names)
        self.__pickles.pop(role, None)
        if names:
            self.__pickles[role] = data
        return value

    def __getattr__(self, name: str) -> str:
        """Write `__file__` on demand. multiprocessing runs it in processes that it cannot fork."""
        if name != "__file__":
            raise AttributeError(f"The function does not use {name!r}, so it was not sent.")
        data = pickle.dumps(list(self.__pickles.values()))
        # A fork server runs the file again only if it has another name.
        path = self.__directory / f"intertie-main-{hashlib.sha256(data).hexdigest()}.py"
        if not path.exists():
            for old in self.__directory.glob("intertie-main-*"):
                old.unlink(missing_ok=True)
            path.with_suffix(".pickle").write_bytes(data)
            path.write_text(_RESTORE)
        return str(path)


def local_only(target: Any = None, /, **_: object) -> Any:
    """Replace the decorators on a worker, where a function can only be called locally."""
    if target is None:
        return local_only
    with suppress(AttributeError, TypeError):  # Built-in functions and classes are immutable.
        target.local = target
    for each in vars(target).values() if isinstance(target, type) else [target]:
        if isinstance(each, FunctionType):
            vars(each).update(dict.fromkeys(REMOTE_METHODS, refuse_remote_call))
    return target


def refuse_remote_call(*_: object, **__: object) -> NoReturn:
    """Replace everything that would start a remote call."""
    raise WorkerError(f"{NESTED_CALL} {NESTED_CALL_REMEDY}")


def with_source(code: CodeType, source: str) -> CodeType:
    """Let `inspect.getsource` find a pickled function, whose file the worker lacks."""
    filename = code.co_filename
    lines = list(linecache.getlines(filename))
    own = [f"{line}\n" for line in source.removesuffix("\n").split("\n")]
    start = code.co_firstlineno - 1
    lines += ["\n"] * (start - len(lines))
    # Below a function that has become shorter, its old lines would look like a part of it.
    end = start + len(own)
    indentation = source[: len(source) - len(source.lstrip())]
    while end < len(lines) and (
        lines[end].isspace() or lines[end].startswith((f"{indentation} ", f"{indentation}\t"))
    ):
        lines[end] = "\n"
        end += 1
    lines[start : start + len(own)] = own
    linecache.cache[filename] = (0, None, lines, filename)  # Without a time, it never expires.
    return code


def module_globals(name: str) -> dict[str, Any]:
    """Import a module and return its variables."""
    return vars(import_module(name))


def set_variable(module: str, name: str, value: Any, *, places: Places, in_place: bool) -> None:
    """Repeat the caller's change of a module's variable, or of an attribute below it.

    With `in_place`, a container keeps its identity, because other objects may refer to it.
    """
    try:
        owner = import_module(module)
    except ImportError:  # A function that needs the module gets this error itself.
        return
    *path, attribute = name.split(".")
    owner = functools.reduce(getattr, path, owner)
    old: Any = inspect.getattr_static(owner, attribute, None)
    kind = type(value) if type(old) is type(value) else NoneType
    if issubclass(kind, str | Path) and with_caller_paths(str(old), places) == str(value):
        return  # The assignment may not have run, and only the worker's form of a path exists here.
    if in_place and kind is list:
        old[:] = value
    elif in_place and kind in (dict, set):
        old.clear()
        old.update(value)
    else:
        setattr(owner, attribute, value)


def with_caller_paths(text: str, places: Places) -> str:
    """Replace the worker's directories in a text with those of the caller."""
    for directory, original in places:
        text = text.replace(in_work_directory(directory), original)
    return text


def in_work_directory(path: str) -> str:
    """Return the absolute form of a result of `sources.worker_path`."""
    return str(Path(__file__).parents[3].absolute() / path)  # This file is in the zip application.
