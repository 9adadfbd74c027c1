"""Request validation that applies to all methods."""

from google.protobuf.message import Message

from intertie.errors import invalid


def check_no_nul(request: object) -> None:
    """Raise INVALID_FIELD if a top-level string field of a request contains NUL.

    Such fields become row keys, query parameters and stop reasons. The stores and the supervisor
    reject NUL there. Handlers validate nested messages, so that one item of a batch can fail alone.
    Protocol Buffers already rejects unpaired surrogates.
    """
    if not isinstance(request, Message):
        return
    for field, value in request.ListFields():
        if field.type == field.TYPE_STRING and "\0" in (
            value if isinstance(value, str) else "".join(value)
        ):
            raise invalid(field.name, "must not contain NUL characters")
