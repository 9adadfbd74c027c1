"""Decode the report of a run, which regions store and send as JSON."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any

import msgspec
from msgspec import inspect

from intertie.model.run_update import RunUpdate
from intertie.wire.strictness import DESCRIPTIVE_ENUMS


def decode_report(data: bytes | bytearray) -> RunUpdate:
    """Decode a report. Skip what its protobuf converter skips. Raises msgspec.DecodeError."""
    try:
        return msgspec.json.decode(data, type=RunUpdate)
    except msgspec.ValidationError:
        known = _known(msgspec.json.decode(data), inspect.type_info(RunUpdate))
        return msgspec.convert(known, RunUpdate)


def _known(value: Any, kind: inspect.Type) -> object:  # noqa: ANN401 - any JSON value
    """Return a JSON value without its unknown descriptive values, or None to skip all of it."""
    if isinstance(kind, inspect.UnionType):  # An optional value.
        return _known(value, kind.types[0])
    if isinstance(kind, inspect.VarTupleType) and isinstance(value, list):
        items = (_known(item, kind.item_type) for item in value)
        return [item for item in items if item is not None]
    if isinstance(kind, inspect.StructType) and isinstance(value, Mapping):
        known = dict(value)
        for field in kind.fields:
            if value.get(field.name) is not None:
                known[field.name] = _known(value[field.name], field.type)
                if known[field.name] is None and field.required:
                    return None
        return known
    if isinstance(kind, inspect.EnumType) and kind.cls.__name__ in DESCRIPTIVE_ENUMS:
        assert issubclass(kind.cls, StrEnum), kind.cls
        if value not in list(kind.cls):
            substitute = DESCRIPTIVE_ENUMS[kind.cls.__name__]
            return substitute and kind.cls[substitute]
    return value
