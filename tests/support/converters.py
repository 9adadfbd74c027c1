"""Find the converters of all classes that have a protobuf message."""

from importlib import import_module

from intertie.wire.mapping import _CONVERTERS, Converters
from intertie.wire.matching import FieldKind
from tools.environment import ROOT

_PACKAGES = ("client/intertie", "serverlib", "federation", "regional", "edge_agent", "servercli")


def all_converters() -> list[Converters]:
    """Import each module that makes mappers. Return their converters, and the nested ones."""
    modules = [
        import_module(
            ".".join(path.relative_to(ROOT).with_suffix("").parts).removeprefix("client.")
        )
        for package in _PACKAGES
        for path in (ROOT / package).rglob("*.py")
        if "mapper(" in path.read_text()
    ]
    assert modules
    found = [each for each in _CONVERTERS.values() if _is_of_the_product(each)]
    for converters in found:  # The list grows.
        for match in converters.matches:
            is_nested = match.kind in (FieldKind.MESSAGE, FieldKind.MESSAGES)
            if is_nested and converters.nested(match) not in found:
                found.append(converters.nested(match))
    return found


def _is_of_the_product(converters: Converters) -> bool:
    return "<locals>" not in converters.model.__qualname__
