"""Read from source code which names it writes to and which it calls."""

import ast
import functools
import inspect
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from tokenize import TokenError
from types import CodeType
from typing import Any

from intertie.functions.sources import MUTATORS, is_local

OWN_MODULE = "<globals>"
"""The name of the module that the code is in, as reached by `globals()`."""
_REMOTE_DECORATORS = {"function", "cls", "intertie.function", "intertie.cls"}
_MERGES = {"update", "merge_from_file", "merge_from_list", "merge_with", "merge_with_dotlist"}
"""The methods that apply settings to a `dict`, or to a configuration of yacs or OmegaConf."""
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


Definition = tuple[str, int]
"""The name of a function and its first line, which is that of its first decorator."""


@dataclass(frozen=True, slots=True)
class NameWrite:
    """A change of the object that the dotted name `owner` refers to.

    Attributes:
        attribute: The attribute that is assigned, or "" for any other change.
        only_containers: It is a change only in a container: `sizes.append`, but not `np.append`.
        is_setter: It stores what the function was given, unlike a cache or a flag.
    """

    owner: str
    attribute: str = ""
    only_containers: bool = False
    is_setter: bool = False


@dataclass(frozen=True, slots=True)
class NameAssignment:
    """A statement such as `config.RATE = 2` or `config.SIZES["a"] += 1`.

    Attributes:
        inside: The definitions around it.
    """

    owner: str
    attribute: str
    inside: frozenset[Definition]


@dataclass(frozen=True, slots=True)
class NameCall:
    """A call of a dotted name. An argument that is no dotted name is ""."""

    function: str
    arguments: tuple[str, ...]
    keywords: tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class NameUses:
    """What a function, a file or a notebook's cell does with names.

    Attributes:
        assignments: Also those in the functions that it only defines, which may be callbacks.
        aliases: Pairs such as `model` and `config.model`, for `model = config.model`.
    """

    assignments: list[NameAssignment]
    writes: set[NameWrite]
    aliases: list[tuple[str, str]]
    rebound_globals: set[str]
    calls: set[NameCall]
    imports: list[ast.Import | ast.ImportFrom]


def statements_of(code: CodeType, variables: Mapping[str, Any]) -> NameUses | None:
    """Return the statements of local code, or None if the code is installed or has no source."""
    return _read(code, code.co_filename, in_script=variables.get("__name__") == "__main__")


@functools.lru_cache(maxsize=16_384)
def _read(code: CodeType, filename: str, *, in_script: bool) -> NameUses | None:
    """Code objects of different files can be equal, so the file is part of the key."""
    if in_script or is_local(filename):
        with suppress(OSError, SyntaxError, TokenError):  # The file has changed since.
            lines, first_line = inspect.getsourcelines(code)
            is_function = code.co_name != "<module>"
            return parse_statements("".join(lines), max(first_line, 1), is_function=is_function)
    return None


@functools.lru_cache(maxsize=4_096)
def parse_statements(source: str, first_line: int = 1, *, is_function: bool) -> NameUses:
    """Read the statements of a file or a cell, or those inside a function's definition."""
    statements: list[ast.stmt] = []
    with suppress(SyntaxError):  # A cell with a mistake, or the lines of a lambda.
        indented = source.startswith((" ", "\t"))
        tree: Any = ast.parse(f"if True:\n{source}").body[0] if indented else ast.parse(source)
        statements = ast.increment_lineno(tree, first_line - (2 if indented else 1)).body
    parameters: set[str] = set()
    if is_function and statements and isinstance(statements[0], _DEFINITIONS):
        parameters = {node.arg for node in ast.walk(statements[0]) if isinstance(node, ast.arg)}
        statements = statements[0].body
    nodes = list(_without_definitions(statements))
    declared = {name for node in nodes if isinstance(node, ast.Global) for name in node.names}
    stored = {n.id for n in nodes if isinstance(n, ast.Name) and isinstance(n.ctx, ast.Store)}
    copies = [
        (target, _dotted(node.value))
        for node in nodes
        if isinstance(node, ast.Assign) and _dotted(node.value)
        for target in node.targets
    ]
    given = {to for to, name in copies if name.partition(".")[0] in parameters - {"self", "cls"}}
    writes = (_write(node, is_setter=node in given) for node in nodes)
    imports = [node for node in nodes if isinstance(node, ast.Import | ast.ImportFrom)]
    return NameUses(
        assignments=list(_assignments(statements)),
        writes={write for write in writes if write and write.owner},
        aliases=[(to.id, name) for to, name in copies if isinstance(to, ast.Name)],
        rebound_globals=declared & stored,
        calls={_call(node) for node in nodes if isinstance(node, ast.Call) and _dotted(node.func)},
        imports=imports if is_function else [],
    )


def _without_definitions(nodes: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """Defining a function does not run it. It may be one that only workers run."""
    pending = list(nodes)
    while pending:
        node = pending.pop()
        if not isinstance(node, _DEFINITIONS):
            yield node
            pending.extend(ast.iter_child_nodes(node))


def _assignments(statements: Iterable[ast.AST]) -> Iterator[NameAssignment]:
    """Yield the assignments to public attributes, except under `@function` or `@cls`."""
    pending = [(statement, frozenset[Definition]()) for statement in statements]
    while pending:
        node, inside = pending.pop()
        if isinstance(node, _DEFINITIONS):
            if any(map(_is_remote_decorator, node.decorator_list)):
                continue
            first = node.decorator_list[0] if node.decorator_list else node
            inside |= {(node.name, first.lineno)}
        match node:
            case ast.Attribute(owner, name, ast.Store()) | ast.Subscript(
                ast.Attribute(owner, name), _, ast.Store()
            ) if not name.startswith("_"):
                yield NameAssignment(_dotted(owner), name, inside)
        pending += [(child, inside) for child in ast.iter_child_nodes(node)]


def _is_remote_decorator(node: ast.expr) -> bool:
    return _dotted(node.func if isinstance(node, ast.Call) else node) in _REMOTE_DECORATORS


def _call(node: ast.Call) -> NameCall:
    keywords = tuple((each.arg, _dotted(each.value)) for each in node.keywords if each.arg)
    return NameCall(_dotted(node.func), tuple(map(_dotted, node.args)), keywords)


def _write(node: ast.AST, *, is_setter: bool) -> NameWrite | None:
    match node:
        case ast.Attribute(owner, attribute, ast.Store()) if _dotted(owner):
            return NameWrite(_dotted(owner), attribute, is_setter=is_setter)
        case ast.Attribute(owner, _, ast.Store()) | ast.Subscript(
            owner, _, ast.Store() | ast.Del()
        ):
            return NameWrite(_holder(owner), is_setter=is_setter)
        case ast.Call(ast.Name("setattr"), [owner, *_]):
            return NameWrite(_holder(owner), is_setter=True)
        case ast.Call(ast.Attribute(owner, method)) if method in MUTATORS or method in _MERGES:
            is_named = bool(_dotted(owner))
            return NameWrite(_holder(owner), only_containers=is_named, is_setter=method in _MERGES)
        case ast.AugAssign(ast.Name(name)):
            return NameWrite(name, only_containers=True)
    return None


def _dotted(node: ast.AST) -> str:
    """Return an expression such as `config.model.rate`, or "" for any other kind."""
    match node:
        case ast.Name(name):
            return name
        case ast.Attribute(value, name) if name != "__dict__" and (owner := _dotted(value)):
            return f"{owner}.{name}"
    return ""


def _holder(node: ast.expr) -> str:
    """Return the dotted name that an expression starts from: `a.b` for `vars(a.b)["c"].d`."""
    if name := _dotted(node):
        return name
    match node:
        case ast.Call(ast.Name("globals")) | ast.Subscript(
            ast.Attribute(_, "modules"), ast.Name("__name__")
        ):
            return OWN_MODULE
        case ast.Attribute(value) | ast.Subscript(value) | ast.Call(ast.Name("vars"), [value]):
            return _holder(value)
    return ""
