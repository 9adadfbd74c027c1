"""Find the module variables that the caller's code assigns, by reading that code.

The caller is the script, the local functions that are making the call, and the local functions and
classes that these call. Any other code may be a module's own set-up, which each worker must do for
itself.
"""

import ast
import functools
import inspect
import linecache
import re
import sys
import threading
import traceback
from collections import ChainMap, defaultdict
from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from contextlib import suppress
from dataclasses import dataclass
from importlib.util import resolve_name
from tokenize import TokenError
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any
from weakref import WeakSet

from intertie.functions.sources import MUTATORS, is_local

_ASSIGNMENT = re.compile(
    r"(?m)(?:^|[;:])[ \t]*([\w.]+)\.(\w+)(?:\[[^=\n]*\])?[ \t]*[-+*/|&%]{0,2}=(?!=)"
)
"""A statement such as `config.RATE = 2` or `config.SIZES["a"] += 1`."""
_WRITE_WITHOUT_NAME = re.compile(
    r"\bsetattr\(\s*([\w.]+)\s*,"
    r"|(?:\bvars\(([\w.]+)\)|([\w.]+)\.__dict__|\b(globals)\(\))"
    r"(?:\.update\(|\[[^=\n]*\][ \t]*[-+*/|&%]{0,2}=(?!=))"
)
"""Such as `setattr(config, name, 2)`, `vars(config).update(...)` or `globals()[name] = 2`."""
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
_CACHED_FUNCTION = type(functools.cache(len))


@dataclass(frozen=True, slots=True)
class AssignedVariables:
    """The variables of one module that the caller assigns.

    Attributes:
        from_outside: As in `config.RATE = 2`.
        from_inside: By calling a function of the module that has `global RATE`.
        has_unnamed: Whether it also assigns variables that its code does not name.
    """

    from_outside: frozenset[str] = frozenset()
    from_inside: frozenset[str] = frozenset()
    has_unnamed: bool = False


@dataclass(frozen=True, slots=True)
class _Body:
    """What a function, a file or a notebook's cell does with names."""

    assignments: list[tuple[str, str]]
    changed_namespaces: set[str]
    rebound_globals: set[str]
    calls: set[str]
    imports: list[ast.Import | ast.ImportFrom]


_Code = tuple[_Body, MutableMapping[str, Any]]
"""A body, and the variables that it sees."""


class CallerAssignments:
    """Collects the assignments over all calls. Several threads may use it."""

    def __init__(self) -> None:
        self._found = defaultdict[str, AssignedVariables](AssignedVariables)
        self._followed = WeakSet[FunctionType]()
        self._loaded = (0, 0)
        self._lock = threading.Lock()

    def read(self) -> defaultdict[str, AssignedVariables]:
        """Return the assignments by the name of their module."""
        script = vars(sys.modules["__main__"])
        # IPython keeps its cells in `_ih`.
        cells = script.get("_ih") or ["".join(linecache.getlines(script.get("__file__") or ""))]
        pending: list[_Code] = [(_parse(cell, is_function=False), script) for cell in cells]
        for frame, _ in traceback.walk_stack(inspect.currentframe()):
            if body := _body_of(frame.f_code, frame.f_globals):
                pending.append((body, ChainMap(frame.f_locals, frame.f_globals)))
        with self._lock:
            # A new module or cell can give a name in an old function its meaning.
            if self._loaded != (len(sys.modules), len(cells)):
                self._loaded = (len(sys.modules), len(cells))
                self._followed.clear()
            while pending:
                pending += self._follow(*pending.pop())
        return self._found

    def _follow(self, body: _Body, variables: MutableMapping[str, Any]) -> Iterator[_Code]:
        """Record the assignments of some code, and yield the new functions that it calls."""
        if body.imports:
            variables = ChainMap(_imported(body.imports, variables.get("__package__")), variables)
        if body.rebound_globals:
            self._add(variables.get("__name__", ""), inside=body.rebound_globals)
        for owner, name in body.assignments:
            if type(module := _resolve(owner, variables)) is ModuleType:
                self._add(module.__name__, outside={name})
        for owner in body.changed_namespaces:
            if owner == "globals":
                self._add(variables.get("__name__", ""), unnamed=True)
            elif type(module := _resolve(owner, variables)) is ModuleType:
                self._add(module.__name__, unnamed=True)
        for call in body.calls:
            self._add_changed_container(call, variables)
            for function in _functions_of(_resolve(call, variables)):
                if function not in self._followed:
                    self._followed.add(function)
                    if called := _body_of(function.__code__, function.__globals__):
                        yield called, function.__globals__

    def _add_changed_container(self, call: str, variables: Mapping[str, Any]) -> None:
        """Record a call such as `config.SIZES.append`."""
        container, _, method = call.rpartition(".")
        if method in MUTATORS and isinstance(_resolve(container, variables), list | dict | set):
            owner, _, name = container.rpartition(".")
            if type(module := _resolve(owner, variables)) is ModuleType:
                self._add(module.__name__, outside={name})

    def _add(
        self,
        module: str,
        outside: Iterable[str] = (),
        inside: Iterable[str] = (),
        *,
        unnamed: bool = False,
    ) -> None:
        old = self._found[module]
        self._found[module] = AssignedVariables(
            old.from_outside.union(outside),
            old.from_inside.union(inside),
            old.has_unnamed or unnamed,
        )


def _functions_of(target: Any) -> Iterator[FunctionType]:
    """Yield what a call of `target` can run. Whoever creates an object may call its methods."""
    is_class = issubclass(type(target), type)
    members = [m for base in target.__mro__ for m in vars(base).values()] if is_class else [target]
    for member in members:
        if type(member) in (MethodType, classmethod, staticmethod):
            member = member.__func__
        while type(member) in (FunctionType, _CACHED_FUNCTION):
            if type(member) is FunctionType:
                yield member
            member = vars(member).get("__wrapped__")


def _body_of(code: CodeType, variables: Mapping[str, Any]) -> _Body | None:
    return _read(code, code.co_filename, in_script=variables.get("__name__") == "__main__")


@functools.lru_cache(maxsize=16_384)
def _read(code: CodeType, filename: str, *, in_script: bool) -> _Body | None:
    """Code objects of different files can be equal, so the file is part of the key."""
    if in_script or is_local(filename):
        with suppress(OSError, SyntaxError, TokenError):  # The file has changed since.
            return _parse(inspect.getsource(code), is_function=code.co_name != "<module>")
    return None


@functools.lru_cache(maxsize=4_096)
def _parse(source: str, *, is_function: bool) -> _Body:
    statements: list[ast.stmt] = []
    with suppress(SyntaxError):  # A cell with a mistake, or the lines of a lambda.
        indented = source.startswith((" ", "\t"))
        tree: Any = ast.parse(f"if True:\n{source}").body[0] if indented else ast.parse(source)
        statements = tree.body
    if is_function and statements and isinstance(statements[0], _DEFINITIONS):
        statements = statements[0].body
    nodes = list(_without_definitions(statements))
    declared = {name for node in nodes if isinstance(node, ast.Global) for name in node.names}
    stored = {n.id for n in nodes if isinstance(n, ast.Name) and isinstance(n.ctx, ast.Store)}
    calls = {ast.unparse(node.func) for node in nodes if isinstance(node, ast.Call)}
    imports = [node for node in nodes if isinstance(node, ast.Import | ast.ImportFrom)]
    namespaces = {"".join(groups) for groups in _WRITE_WITHOUT_NAME.findall(source)}
    return _Body(
        _ASSIGNMENT.findall(source),
        namespaces,
        declared & stored,
        calls,
        imports if is_function else [],
    )


def _without_definitions(nodes: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """Defining a function does not run it. It may be one that only workers run."""
    pending = list(nodes)
    while pending:
        node = pending.pop()
        if not isinstance(node, _DEFINITIONS):
            yield node
            pending.extend(ast.iter_child_nodes(node))


def _imported(imports: list[ast.Import | ast.ImportFrom], package: str | None) -> dict[str, object]:
    """Return what a function's own imports refer to, among the modules that are loaded."""
    found: dict[str, object] = {}
    for statement in imports:
        for alias in statement.names:
            if isinstance(statement, ast.Import):
                name = alias.name if alias.asname else alias.name.partition(".")[0]
                found[alias.asname or name] = sys.modules.get(name)
                continue
            with suppress(ImportError):  # A relative import outside a package.
                name = resolve_name("." * statement.level + (statement.module or ""), package)
                value = inspect.getattr_static(sys.modules.get(name), alias.name, None)
                found[alias.asname or alias.name] = value
    return found


def _resolve(dotted_name: str, variables: Mapping[str, object]) -> object:
    """Look up a name without running any code, such as a property or a lazy import."""
    first, *parts = dotted_name.split(".")
    found = variables.get(first)
    for part in parts:
        if found is None:
            break
        if type(found) is ModuleType:
            found = vars(found).get(part)
        else:
            found = inspect.getattr_static(found, part, None)
    return found
