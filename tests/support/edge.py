"""Enumerate what can pass the edge between a region and a federation."""

from collections.abc import Callable, Iterator
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor, MethodDescriptor
from google.protobuf.message import Message

import regional.app  # noqa: F401 - it imports the stubs of every service that a region calls
from intertie.api.federation.v1.task_spec_pb2 import TaskSpec
from regional.adapters.edge.rules import inner_type
from regional.adapters.edge.translator import REPORTS
from serverlib.rpc.methods import PARTNER_METHODS


def partner_methods() -> dict[str, MethodDescriptor]:
    """Return the methods that a region calls at a partner, by path."""
    find: Any = TaskSpec.DESCRIPTOR.file.pool.FindMethodByName
    return {path: find(path[1:].replace("/", ".")) for path in sorted(PARTNER_METHODS)}


def fields_below(message: Descriptor) -> Iterator[FieldDescriptor]:
    """Yield the fields of a type of message, and those of the messages in it."""
    for field in message.fields:
        yield field
        if (inner := inner_type(field)) is not None:
            yield from fields_below(inner)


def reachable_fields() -> set[FieldDescriptor]:
    """Return the fields of all calls, of the spec and of the reports."""
    roots: list[Any] = [TaskSpec.DESCRIPTOR, *(report.DESCRIPTOR for report in REPORTS.values())]
    for method in partner_methods().values():
        roots += [method.input_type, method.output_type]
    return {field for root in roots for field in fields_below(root)}


def fill(message: Message, text_of: Callable[[FieldDescriptor], str]) -> None:
    """Set every field of a message: each number to 1, and each list to one entry.

    Flags and enums keep their defaults. Of the members of a oneof, the last one stays.
    """
    field: Any
    for field in message.DESCRIPTOR.fields:
        value: Any = getattr(message, field.name)
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            key_field, value_field = field.message_type.fields
            key = text_of(field) if key_field.type == FieldDescriptor.TYPE_STRING else 1
            if value_field.message_type is not None:
                fill(value[key], text_of)
            else:
                value[key] = _scalar(value_field, lambda _, field=field: text_of(field))  # type: ignore[misc] # The default binds the loop's variable.
        elif field.message_type is not None:
            inner = value.add() if field.is_repeated else value
            inner.SetInParent()
            fill(inner, text_of)
        elif field.type in (FieldDescriptor.TYPE_BOOL, FieldDescriptor.TYPE_ENUM):
            continue
        elif field.is_repeated:
            value.append(_scalar(field, text_of))
        else:
            setattr(message, field.name, _scalar(field, text_of))


def _scalar(field: FieldDescriptor, text_of: Callable[[FieldDescriptor], str]) -> str | bytes | int:
    if field.type == FieldDescriptor.TYPE_STRING:
        return text_of(field)
    return text_of(field).encode() if field.type == FieldDescriptor.TYPE_BYTES else 1
