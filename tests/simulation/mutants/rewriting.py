"""Takes a guard out of one function, in memory and for a while.

Production code has no switch for it: the source of a function is read, one piece of text is
replaced, and the result stands in its place until the mutant is over. A piece that is not there
exactly once is an error: the code has changed, and the mutant must follow.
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
    """One change: in `module:Class.function` (or `module:function`) `old` becomes `new`."""

    where: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Mutant:
    """A guard and what its absence means. `trips`: invariants of which one must be violated."""

    name: str
    guard: str
    trips: tuple[str, ...]
    cuts: tuple[Cut, ...]


@contextmanager
def mutated(mutant: Mutant) -> Iterator[None]:
    """The guard is gone inside of this."""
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


def function_of(where: str) -> Any:  # noqa: ANN401 - what `inspect` calls a function
    """The function that a cut changes, as it is now."""
    return _bare(inspect.getattr_static(*_owner(where)))


def _bare(found: Any) -> Any:  # noqa: ANN401 - a function or a property
    return found.fget if isinstance(found, property) else found


def _rewritten(before: Any, cut: Cut) -> Any:  # noqa: ANN401 - a function or a property
    function = _bare(before)
    source = textwrap.dedent(inspect.getsource(function))
    found = source.count(cut.old)
    assert found == 1, f"{cut.where} has {cut.old!r} {found} times"
    scope: dict[str, Any] = {}
    code = compile(source.replace(cut.old, cut.new), f"<{cut.where}, cut>", "exec")
    exec(code, function.__globals__, scope)  # noqa: S102 - our own source, with a guard cut out
    return scope[function.__name__]


def by_name(mutants: Sequence[Mutant], name: str) -> Mutant:
    """The mutant of a name."""
    return next(mutant for mutant in mutants if mutant.name == name)
