"""Applies a mutant temporarily by rewriting the source of functions in memory.

Production code needs no test switches for this. Each snippet must occur exactly once in its
function. Otherwise the code has changed, and the mutant must be updated.
"""

import inspect
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from importlib import import_module
from typing import Any


@dataclass(frozen=True, slots=True)
class Cut:
    """Replaces `old` with `new` in the function `where` (`module:Class.method` or `module:name`)."""

    where: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Mutant:
    """A removed safety check. At least one of `invariants` must be violated without it."""

    name: str
    guard: str
    trips: tuple[str, ...]
    cuts: tuple[Cut, ...]


@contextmanager
def mutated(mutant: Mutant) -> Iterator[None]:
    """Apply the mutant for the duration of the context."""
    with ExitStack() as stack:
        for cut in mutant.cuts:
            stack.enter_context(_cut(cut))
        yield


@contextmanager
def _cut(cut: Cut) -> Iterator[None]:
    owner, name = _owner(cut.where)
    before = inspect.getattr_static(owner, name)
    setattr(owner, name, _rewritten(before, cut))
    try:
        yield
    finally:
        setattr(owner, name, before)


def _owner(where: str) -> tuple[Any, str]:
    module, _, path = where.partition(":")
    owner: Any = import_module(module)
    *parts, name = path.split(".")
    for part in parts:
        owner = getattr(owner, part)
    return owner, name


def function_of(where: str) -> Any:  # noqa: ANN401 - any function object
    """Return the function that `where` names."""
    return _bare(inspect.getattr_static(*_owner(where)))


def _bare(found: Any) -> Any:  # noqa: ANN401 - a function or a property
    return found.fget if isinstance(found, property) else found


def _rewritten(before: Any, cut: Cut) -> Any:  # noqa: ANN401 - a function or a property
    function = _bare(before)
    source = textwrap.dedent(inspect.getsource(function))
    found = source.count(cut.old)
    assert found == 1, f"{cut.where} contains {cut.old!r} {found} times"
    scope: dict[str, Any] = {}
    code = compile(source.replace(cut.old, cut.new), f"<{cut.where}, cut>", "exec")
    exec(code, function.__globals__, scope)  # noqa: S102 - the project's own source
    return scope[function.__name__]


def by_name(mutants: Sequence[Mutant], name: str) -> Mutant:
    """Return the mutant with this name."""
    return next(mutant for mutant in mutants if mutant.name == name)
