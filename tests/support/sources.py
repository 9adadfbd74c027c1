"""Find and parse the source files of the product, without importing them."""

import ast
import gc
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from tools.environment import PACKAGES


@cache
def product_modules() -> dict[str, Path]:
    """Return the file of each module in the two distributions, by module name."""
    modules = {}
    for directory in PACKAGES.values():
        for path in sorted(directory.rglob("*.py")):
            parts = path.relative_to(directory.parent).with_suffix("").parts
            modules[".".join(parts).removesuffix(".__init__")] = path
    return modules


@cache
def parsed(path: Path) -> ast.Module:
    """Return a file's syntax tree."""
    tree = ast.parse(path.read_text(encoding="utf-8"), filename=path)
    gc.freeze()  # The cache holds millions of nodes, which each collection would scan.
    return tree


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield all nested statements. Unlike `ast.walk`, it does not visit their expressions."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for child in getattr(node, field, ()):
            yield child
            yield from statements(child)
