"""Enumerate what can pass the edge between a region and a federation."""

from collections.abc import Iterator

from google.protobuf import descriptor_pool
from google.protobuf.descriptor import Descriptor, FieldDescriptor, MethodDescriptor

import regional.app  # noqa: F401 - it imports the stubs of every service that a region calls
from intertie.api.federation.v1.task_spec_pb2 import TaskSpec
from regional.adapters.edge.fields import PARTNER_METHODS
from regional.adapters.edge.translator import REPORTS, inner_type


def partner_methods() -> dict[str, MethodDescriptor]:
    """Return the methods that a region calls at a partner, by path."""
    find = descriptor_pool.Default().FindMethodByName
    return {path: find(path[1:].replace("/", ".")) for path in sorted(PARTNER_METHODS)}


def fields_below(message: Descriptor) -> Iterator[FieldDescriptor]:
    """Yield the fields of a type of message, and those of the messages in it."""
    for field in message.fields:
        yield field
        if (inner := inner_type(field)) is not None:
            yield from fields_below(inner)


def reachable_fields() -> set[FieldDescriptor]:
    """Return the fields of all calls, of the spec and of the reports."""
    roots = [TaskSpec.DESCRIPTOR, *(report.DESCRIPTOR for report in REPORTS.values())]
    for method in partner_methods().values():
        roots += [method.input_type, method.output_type]
    return {field for root in roots for field in fields_below(root)}
