"""Values of which a client has skipped a part, because a newer server sent it (ADR 71).

Such a value has a subclass of its usual class. `changed` keeps the class, so the mark follows the
value into whatever is built from it. Every encoder of requests and task files refuses the subclass.
"""

from functools import cache
from typing import Any, TypeVar

import msgspec

from intertie.base.values import Value
from intertie.errors import IntertieError, Reason, error

T = TypeVar("T")

_COMPLETE_CLASS = "complete_class"


@cache
def partial_class(cls: type[Value]) -> type[msgspec.Struct]:
    """Return the subclass for the values of a class that lack a part."""
    return msgspec.defstruct(
        cls.__name__, [], bases=(cls,), module=cls.__module__, namespace={_COMPLETE_CLASS: cls}
    )


def complete_class(cls: type[T]) -> type[T]:
    """Return the usual class of a value, whether or not it lacks a part."""
    return getattr(cls, _COMPLETE_CLASS, cls)


def check_complete(cls: type) -> None:
    """Raise VERSION_UNSUPPORTED if this is the class of a value that lacks a part."""
    if complete_class(cls) is not cls:
        raise upgrade_error(
            f"The server sent a {cls.__name__} with a setting that this client does not know, "
            "and would lose."
        )


def upgrade_error(message: str) -> IntertieError:
    """Return the error of a client that is too old for what a server sent."""
    remedy = "Upgrade this client to the server's version."
    return error(Reason.VERSION_UNSUPPORTED, message, remedy=remedy)


def known_part(value: T) -> T:
    """Return a value without its marks, at any depth. Use the result only for display."""
    result: Any = value
    if isinstance(value, Value):
        cls = complete_class(type(value))
        result = cls(**{name: known_part(getattr(value, name)) for name in cls.__struct_fields__})
    elif type(value) is tuple:
        result = tuple(map(known_part, result))
    return result  # type: ignore[no-any-return] # it has the type of `value`
