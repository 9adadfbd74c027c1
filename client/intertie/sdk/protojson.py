"""Convert resources to ProtoJSON with the protocol's field names.

Timestamps are RFC 3339, durations look like `1.5s`, 64-bit integers are strings, and fields with
default values are omitted. A client in any language prints the same JSON for the same message.
"""

import logging
from collections.abc import Sequence
from typing import Any

from intertie.base.partial import complete_class, known_part
from intertie.errors import IntertieError, Reason
from intertie.wire.mapping import Mapper
from intertie.wire.tasks import EVENT, FILE_REF, PLAN, RUN, SPEC, TASK, TASK_OUTPUT

_log = logging.getLogger("intertie.files")

_TASK_MAPPERS: Sequence[Mapper[Any, Any]] = (TASK, SPEC, RUN, EVENT, PLAN, FILE_REF, TASK_OUTPUT)


def json_of(value: object) -> dict[str, Any]:
    """Return the JSON object for a resource."""
    from google.protobuf.json_format import MessageToDict  # slow to import

    try:
        message = _mapper_of(complete_class(type(value))).to_pb(value)
    except IntertieError as exc:
        if exc.reason is not Reason.VERSION_UNSUPPORTED:
            raise
        _log.warning("the output lacks settings that this client does not know. %s", exc.remedy)
        return json_of(known_part(value))
    return MessageToDict(message, preserving_proto_field_name=True)


def _mapper_of(model: type[Any]) -> Mapper[Any, Any]:
    for mapper in _TASK_MAPPERS:
        if mapper.model is model:
            return mapper
    from intertie.sdk.protojson_mappers import MAPPERS  # slow to import

    return MAPPERS[model]
