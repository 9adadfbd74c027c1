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
    """Replaces `old` with `new` in the function `where`, given as `module:qualified.name`."""

    where: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Mutant:
    """A removed safety check. At least one of `invariants` must be violated without it."""

    name: str
    safety_check: str
    invariants: tuple[str, ...]
    cuts: tuple[Cut, ...]


@contextmanager
def mutated(mutant: Mutant) -> Iterator[None]:
    """Apply the mutant for the duration of the context."""
    with ExitStack() as stack:
        for cut in mutant.cuts:
            stack.enter_context(_apply_cut(cut))
        yield


@contextmanager
def _apply_cut(cut: Cut) -> Iterator[None]:
    owner, name = _owner(cut.where)
    original = inspect.getattr_static(owner, name)
    rewritten = _rewrite(original, cut)
    if inspect.ismodule(owner) and inspect.isfunction(original):
        # Other modules may have imported the function by its name.
        owner, name, original, rewritten = (
            original,
            "__code__",
            original.__code__,
            rewritten.__code__,
        )
    setattr(owner, name, rewritten)
    try:
        yield
    finally:
        setattr(owner, name, original)


def _owner(where: str) -> tuple[Any, str]:
    module, _, path = where.partition(":")
    owner: Any = import_module(module)
    *parts, name = path.split(".")
    for part in parts:
        owner = getattr(owner, part)
    return owner, name


def _unwrap(attribute: Any) -> Any:
    return attribute.fget if isinstance(attribute, property) else attribute


def _rewrite(original: Any, cut: Cut) -> Any:
    function = _unwrap(original)
    source = textwrap.dedent(inspect.getsource(function))
    count = source.count(cut.old)
    assert count == 1, f"{cut.where} contains {cut.old!r} {count} times"
    scope: dict[str, Any] = {}
    code = compile(source.replace(cut.old, cut.new), f"<{cut.where}, cut>", "exec")
    exec(code, function.__globals__, scope)
    return scope[function.__name__]


def by_name(mutants: Sequence[Mutant], name: str) -> Mutant:
    """Return the mutant with this name."""
    return next(mutant for mutant in mutants if mutant.name == name)
