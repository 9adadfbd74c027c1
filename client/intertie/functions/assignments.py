"""Find the variables of local modules that a worker's own import would set to other values."""

import ast
import functools
import inspect
import linecache
import re
import sys
import traceback
from collections.abc import Iterator, Mapping
from contextlib import suppress
from tokenize import TokenError
from types import CodeType, ModuleType

from intertie.functions.sources import constants, is_local

_ASSIGNMENT = re.compile(
    r"(?m)(?:^|[;:])[ \t]*([\w.]+)\.(\w+)(?:\[[^=\n]*\])?[ \t]*[-+*/|&%]{0,2}=(?!=)"
)
"""A statement such as `config.RATE = 2` or `config.SIZES["a"] += 1`."""


class ModuleAssignments:
    """Follows the variables of one loaded module."""

    def __init__(self, module: ModuleType, source: bytes) -> None:
        self.module = module
        self.spec = vars(module).get("__spec__")
        self.source = source
        """The present content of its file, which workers import."""
        self._imported = constants(source)
        self._changed: set[str] = set()

    def values(self) -> dict[str, object]:
        """Return the changed variables. One stays among them, because workers keep its value."""
        variables = vars(self.module)
        for name, literal in constants(self.source).items():
            value = variables.get(name, literal)
            # After an edit of the file, the value that it had before is no assignment.
            if _differs(value, literal) and _differs(value, self._imported.get(name, literal)):
                self._changed.add(name)
        self._changed.update(_assigned_by_caller(self.module))
        return {name: variables[name] for name in sorted(self._changed) if name in variables}

    def initialized_with(self, name: str) -> frozenset[str]:
        """Return the variables that a worker sets when it lazily initializes `name`, if it does."""
        assigned = set(_assigned_by_caller(self.module))
        lazy = _lazy_variables(self.source, name)
        return frozenset() if name in assigned else lazy - assigned


@functools.lru_cache(maxsize=1_024)
def _lazy_variables(source: bytes, name: str) -> frozenset[str]:
    """Return the variables that start as None or False, and that a function sets along with `name`.

    There are none if the module has a setter for `name`, because the caller may have chosen its
    value. A setter is a function with parameters that assigns the variable without reading it.
    """
    unset = {key for key, value in constants(source).items() if value is None or value is False}
    if name not in unset:
        return frozenset()
    lazy = set[str]()
    for function in ast.walk(ast.parse(source)):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        nodes = list(ast.walk(function))
        declared = {key for node in nodes if isinstance(node, ast.Global) for key in node.names}
        if name not in declared:
            continue
        uses = (node.ctx for node in nodes if isinstance(node, ast.Name) and node.id == name)
        is_read = any(isinstance(use, ast.Load) for use in uses)
        has_parameters = any(isinstance(node, ast.arg) for node in ast.walk(function.args))
        if has_parameters and not is_read:
            return frozenset()
        lazy |= declared & unset
    return frozenset(lazy)


def _assigned_by_caller(module: ModuleType) -> Iterator[str]:
    """The file does not show what an import computes, so only the assignment reveals a change.

    The caller is the script, and the local functions that are making the call. Any other code
    may be a module's own set-up, which each worker must do for itself.
    """
    script = vars(sys.modules["__main__"])
    cells = script.get("_ih") or ["".join(linecache.getlines(script.get("__file__") or ""))]
    for cell in cells:  # IPython keeps its cells in `_ih`.
        for owner, name in _assignments(cell):
            if _resolve(owner, script) is module:
                yield name
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        for owner, name in _assignments_in(frame.f_code, frame.f_code.co_filename):
            if _resolve(owner, {**frame.f_globals, **frame.f_locals}) is module:
                yield name


@functools.lru_cache(maxsize=4_096)
def _assignments_in(code: CodeType, filename: str) -> list[tuple[str, str]]:
    """Code objects of different files can be equal, so the file is part of the key."""
    if is_local(filename):
        with suppress(OSError, SyntaxError, TokenError):  # The file has changed since.
            return _assignments(inspect.getsource(code))
    return []


@functools.lru_cache(maxsize=4_096)
def _assignments(source: str) -> list[tuple[str, str]]:
    return _ASSIGNMENT.findall(source)


def _resolve(dotted_name: str, variables: Mapping[str, object]) -> object:
    found = None
    for part in dotted_name.split("."):
        found = variables.get(part)
        variables = vars(found) if type(found) is ModuleType else {}
    return found


def _differs(value: object, literal: object) -> bool:
    try:
        return type(value) is not type(literal) or value != literal
    except Exception:  # noqa: BLE001 - a container now holds something like an array
        return True
