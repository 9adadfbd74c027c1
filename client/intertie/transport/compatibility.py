"""Compatibility of requests with the servers of 0.5, which ignore unknown fields.

A request with a new field that changes its meaning asks for protocol 4, so that 0.5 refuses it.
"""

import re

from google.protobuf.message import Message

_CHANGED_REQUESTS = frozenset(
    {"CreateNativeTaskRequest", "PlanTaskRequest", "ReadReportRequest", "RetryTaskRequest"}
)
_TIME_FILTER = re.compile(r"(^| )create_time ?[<>]")
_NEW_FIELDS = {
    "Gang": ("shared", "directories", "end_with_rank0"),
    "ReadReportRequest": ("since", "until"),
    "RetryTaskRequest": ("accept_outputs",),
    "RunSpec": ("build",),
    "Tolerance": ("reclaimable",),
    "Variant": ("build",),
    "WorkspaceChanges": ("reclaimable",),
}


def needs_protocol_4(request: object) -> bool:
    """Return whether a server of 0.5 would misunderstand a request."""
    if isinstance(request, Message) and request.DESCRIPTOR.name == "ListTasksRequest":
        return _TIME_FILTER.search(getattr(request, "filter", "")) is not None
    return type(request).__name__ in _CHANGED_REQUESTS and _has_new_field(request)


def _has_new_field(value: object) -> bool:
    if not isinstance(value, Message):
        return False
    for field, content in value.ListFields():
        if field.name in _NEW_FIELDS.get(type(value).__name__, ()):
            return True
        if any(map(_has_new_field, content if field.is_repeated else [content])):
            return True
    return False
