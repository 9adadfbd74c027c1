"""Request validation that applies to all methods."""

from functools import cache
from typing import Any

from google.protobuf.message import Message

from intertie.errors import Reason, error, invalid
from intertie.identity.spiffe import Role
from intertie.wire.strictness import check_known
from serverlib.rpc.call import Call

BOUNDED_ROLES = frozenset({Role.PROJECT, Role.ANONYMOUS})
MAX_CHARS = 128 << 10
MAX_ENTRIES = 16_000


def check_request(request: object) -> None:
    """Raise UNKNOWN_FIELD for an unknown part that is strict, or INVALID_FIELD for a NUL."""
    if isinstance(request, Message):
        check_known(request)
        _check_no_nul(request)


def _check_no_nul(request: Message) -> None:
    """Raise INVALID_FIELD if a top-level string field of a request contains NUL.

    Such fields become row keys, query parameters and stop reasons. The stores and the supervisor
    reject NUL there. Handlers validate nested messages, so that one item of a batch can fail alone.
    Protocol Buffers already rejects unpaired surrogates.
    """
    for field, value in request.ListFields():
        if field.type == field.TYPE_STRING and "\0" in (
            value if isinstance(value, str) else "".join(value)
        ):
            raise invalid(field.name, "must not contain NUL characters")


class SizeLayer:
    """Refuses a tenant's oversized request before it is audited or handled."""

    def enter(self, call: Call, /) -> None:
        """Check the request of a unary call."""
        check_sizes(call, call.request)

    def message(self, call: Call, /) -> None:
        """Do nothing. The chain checks each request of a stream."""

    def leave(self, call: Call, code: str, /) -> None:
        """Do nothing."""


def check_sizes(call: Call, request: object) -> None:
    """Raise TOO_LARGE for a text or list that is too long for any method.

    This applies to projects and anonymous callers. Handlers have lower limits of their own, and
    this check bounds their work until they apply those. A spec has its own limits, so that one
    item of a batch can fail alone.
    """
    if isinstance(request, Message) and call.identity.role in BOUNDED_ROLES:
        _check_sizes(request, "")


def _check_sizes(message: Message, prefix: str) -> None:
    for field in _sized_fields(message.DESCRIPTOR):
        value = getattr(message, field.name)
        if isinstance(value, Message):
            if message.HasField(field.name):
                _check_sizes(value, f"{prefix}{field.name}.")
            continue
        limit, unit = (MAX_ENTRIES, "entries") if field.is_repeated else (MAX_CHARS, "characters")
        if len(value) > limit:
            raise error(Reason.TOO_LARGE, f"{prefix}{field.name}: has more than {limit} {unit}.")


@cache
def _sized_fields(message: Any) -> list[Any]:  # noqa: ANN401 - descriptors
    return [
        field
        for field in message.fields
        if field.is_repeated
        or field.type == field.TYPE_STRING
        or (field.message_type is not None and field.message_type.name != "TaskSpec")
    ]
