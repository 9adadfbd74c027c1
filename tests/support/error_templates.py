"""Find the texts of errors in the source, in the form of the console's templates."""

import ast
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
_TEXT_ARGUMENT = 1
"""The description in `invalid(field, ...)`, and the message in `error(reason, ...)`."""
_TEXT_VARIABLES = ("message", "problem", "remedy", "hint")


def all_texts(path: Path) -> set[str]:
    """Return every string of a module as a template."""
    return {text for node in _nodes(path) for text in _templates(node)}


def error_texts(path: Path) -> set[str]:
    """Return the messages, descriptions and remedies that a module writes."""
    found: list[ast.AST] = []
    for node in _nodes(path):
        match node:
            case ast.Call(func=ast.Name(id="invalid" | "error")):
                found += node.args[_TEXT_ARGUMENT:]
                found += (each.value for each in node.keywords if each.arg == "remedy")
            case ast.Assign(targets=[ast.Name(id=name)]) if name in _TEXT_VARIABLES:
                found.append(node.value)
    texts = {text for node in found for text in _templates(node)}
    return {text for text in texts if any(map(str.isalpha, text))}


def _nodes(path: Path) -> Iterator[ast.AST]:
    return ast.walk(ast.parse(path.read_text(encoding="utf-8")))


def _templates(node: ast.AST) -> Iterator[str]:
    match node:
        case ast.Constant(value=str(text)):
            yield text.removesuffix(".")
        case ast.JoinedStr(values=parts):
            texts = (str(each.value) if isinstance(each, ast.Constant) else "{}" for each in parts)
            yield "".join(texts).removesuffix(".")
        case ast.IfExp(body=body, orelse=orelse):
            yield from _templates(body)
            yield from _templates(orelse)
