"""Refuse a function whose own text shows that its call would fail, before a worker is billed."""

import dis
import inspect
import typing
from collections.abc import Iterator
from itertools import pairwise
from types import FunctionType, SimpleNamespace, UnionType
from typing import Any

from intertie.errors import invalid
from intertie.functions import codec
from intertie.functions.script import NESTED_CALL, NESTED_CALL_REMEDY, REMOTE_METHODS

_INTERFACE_MODULES = ("typing", "typing_extensions", "collections.abc", "numbers", "os")


def check_result_type(name: str, function: Any) -> None:
    """Raise CallerError if the return annotation names a class that `codec` cannot encode."""
    if not isinstance(function, FunctionType) or hasattr(function, "__wrapped__"):
        return  # A decorator may convert the result.
    try:
        only_result = SimpleNamespace(__annotations__={"": function.__annotations__["return"]})
        annotation = typing.get_type_hints(only_result, function.__globals__)[""]
    except Exception:  # noqa: BLE001 - it is absent, or names what only the worker has
        return
    for cls in _unsupported(annotation):
        problem = f"its return type {cls.__module__}.{cls.__qualname__} cannot be returned."
        remedy = (
            "Return a dataclass or another supported type (docs/tasks/functions.md), "
            'or set results="pickle" if you trust the region.'
        )
        raise invalid(name, problem, remedy=remedy)


def _unsupported(annotation: Any) -> Iterator[type]:
    cls = typing.get_origin(annotation) or annotation
    is_union = cls in (typing.Union, UnionType)
    if not is_union and isinstance(cls, type) and not _may_be_supported(cls):
        yield cls
    elif is_union or getattr(cls, "__module__", "").startswith(("builtins", "collections")):
        for argument in typing.get_args(annotation):
            yield from _unsupported(argument)


def _may_be_supported(cls: type) -> bool:
    is_interface = cls.__module__ in _INTERFACE_MODULES or getattr(cls, "_is_protocol", False)
    is_typed_dict = hasattr(cls, "__required_keys__")
    if is_interface or is_typed_dict or inspect.isabstract(cls) or issubclass(cls, Iterator):
        return True
    return codec.supports(cls) or any(map(_may_be_supported, type.__subclasses__(cls)))


def check_nested_calls(name: str, function: Any, remote_type: type) -> None:
    """Raise CallerError if the function makes a remote call of a global `remote_type` object."""
    if not isinstance(function, FunctionType):
        return
    codes = [function.__code__]
    for code in codes:
        codes += filter(inspect.iscode, code.co_consts)
        for load, attribute in pairwise(dis.get_instructions(code)):
            if (
                load.opname == "LOAD_GLOBAL"
                and attribute.opname in ("LOAD_ATTR", "LOAD_METHOD")
                and attribute.argval in REMOTE_METHODS
                and isinstance(function.__globals__.get(load.argval), remote_type)
            ):
                problem = f"it calls {load.argval}.{attribute.argval}(). {NESTED_CALL}"
                raise invalid(name, problem, remedy=NESTED_CALL_REMEDY)
