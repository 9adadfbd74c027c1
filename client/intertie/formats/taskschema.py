"""Generate the JSON Schema of task files from the type hints that `intertie.formats.specfile` uses.

`msgspec.json.schema` would describe the in-memory types. A task file differs from them: it has
sizes, durations and money as strings with units, and it rejects unknown fields.
"""

import inspect
import json
import types
from collections.abc import Mapping
from enum import StrEnum
from functools import cache
from importlib.resources import files
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

from msgspec import NODEFAULT

from intertie.base.values import fields, is_value
from intertie.model import money
from intertie.model.spec import REMOVED_FIELDS, Accelerators, ScheduleSpec, TaskSpec, Unit
from intertie.model.units import SIZES, SLURM_TIME, TIMES, format_bytes, format_milli, format_millis

DRAFT = "https://json-schema.org/draft/2020-12/schema"

_NUMBER = r"[0-9]+(\.[0-9]+)?"
_UNITS: Mapping[Unit, dict[str, Any]] = {
    Unit.BYTES: {
        "description": "A size, for example 512MiB; a bare number is bytes.",
        "anyOf": [
            {"type": "integer", "minimum": 0},
            {"type": "string", "pattern": rf"^{_NUMBER} ?({'|'.join(SIZES)})?$"},
        ],
    },
    Unit.MILLIS: {
        "description": "A duration, for example 90s, 1h30m or 01:30:00.",
        "anyOf": [
            {"const": 0},
            {"type": "string", "pattern": rf"^(0|({_NUMBER}({'|'.join(TIMES)}))+)$"},
            {"type": "string", "pattern": f"^(?=.*(-|:.*:)){SLURM_TIME.pattern}$"},
        ],
    },
    Unit.MILLI: {
        "description": "A number, for example 0.5 or 1500m.",
        "anyOf": [
            {"type": "number", "minimum": 0},
            {"type": "string", "pattern": rf"^{_NUMBER}m?$"},
        ],
    },
}
_PRINT = {Unit.BYTES: format_bytes, Unit.MILLIS: format_millis, Unit.MILLI: format_milli}
_SCALARS: Mapping[type, str | list[str]] = {
    str: ["string", "number", "boolean"],  # The parser keeps the text as it is written.
    bool: "boolean",
    int: "integer",
}


def task_schema() -> dict[str, Any]:
    """Return the schema that `intertie task schema` prints and editors use for completion."""
    definitions: dict[str, Any] = {}
    root = _schema(TaskSpec, definitions)
    return {
        "$schema": DRAFT,
        "$id": "urn:intertie:schema:task",
        "title": "Intertie task",
        **root,
        "$defs": dict(sorted(definitions.items())),
    }


@cache
def _descriptions() -> dict[str, str]:
    """Return the description of each `Class.field`. They are generated from task_spec.proto."""
    text = files(__package__).joinpath("field_descriptions.json").read_text(encoding="utf-8")
    return dict(json.loads(text))


def _schema(hint: Any, definitions: dict[str, Any]) -> dict[str, Any]:  # noqa: ANN401 - a type hint
    origin = get_origin(hint)
    if origin in (Union, types.UnionType):
        return {"anyOf": [_schema(get_args(hint)[0], definitions), {"type": "null"}]}
    if origin is Annotated:
        return _UNITS[get_args(hint)[1]]
    if origin is tuple:
        return {"type": "array", "items": _schema(get_args(hint)[0], definitions)}
    if origin is Mapping:
        return {"type": "object", "additionalProperties": _schema(get_args(hint)[1], definitions)}
    if hint is money.Money:
        text = {"type": "string", "pattern": f"^{money.TEXT.pattern}$"}
        return {"anyOf": [text, _reference(hint, definitions)]}
    if hint is ScheduleSpec:  # The short form is its `cron`.
        return {"anyOf": [{"type": "string"}, _reference(hint, definitions)]}
    if hint is Accelerators:  # The short forms are "H100:8" and 8.
        return {"anyOf": [{"type": ["string", "number"]}, _reference(hint, definitions)]}
    if is_value(hint):
        return _reference(hint, definitions)
    if isinstance(hint, type) and issubclass(hint, StrEnum):
        return {"description": inspect.getdoc(hint), "enum": [member.value for member in hint]}
    return {"type": _SCALARS[hint]}


def _reference(model: Any, definitions: dict[str, Any]) -> dict[str, Any]:  # noqa: ANN401 - a class
    name = model.__name__
    if name not in definitions:
        definitions[name] = {}
        definitions[name] = _object(model, definitions)
    return {"$ref": f"#/$defs/{name}"}


def _object(model: Any, definitions: dict[str, Any]) -> dict[str, Any]:  # noqa: ANN401 - a class
    hints = get_type_hints(model, include_extras=True)
    properties: dict[str, Any] = {}
    required = []
    for field in fields(model):
        if (model, field.name) in REMOVED_FIELDS:
            continue
        hint = hints[field.name]
        properties[field.name] = _schema(hint, definitions)
        if field.default is not NODEFAULT:
            if field.default or model.__name__ != "Resources":  # Sizes depend on the accelerators.
                _add_default(properties, field.name, hint, field.default)
        elif field.required:
            required.append(field.name)
        text = _descriptions()[f"{model.__name__}.{field.name}"]
        unit = properties[field.name].get("description", "")
        if "$ref" not in properties[field.name] and get_origin(hint) is Annotated:
            text = f"{text} {unit}"
        properties[field.name] = properties[field.name] | {"description": text}
    if model.__name__ == "Variant":
        required.remove("when")  # A default in the model would change the digests of specs.
    if model.__name__ in ("RunSpec", "Variant"):
        command = properties["command"]
        properties["command"] = {
            "description": command.pop("description"),
            "anyOf": [command, {"type": "string"}],
        }
        properties["build"]["anyOf"].append({"type": "string"})
        properties["python"]["anyOf"] += [
            {"type": "string"},
            {"type": "number"},
            {"type": "array", "items": {"type": "string"}},
        ]
    if model is TaskSpec:
        properties["array"]["type"] = properties["indexes"]["type"] = ["integer", "string"]
        properties["matrix"]["type"] = ["object", "array"]
    if model.__name__ == "PythonSpec":
        for name, short_form in (("requirements", "string"), ("version", "number")):
            long_form = properties[name]
            properties[name] = {
                "description": long_form.pop("description"),
                "anyOf": [long_form, {"type": short_form}],
            }
    body = {
        "description": inspect.getdoc(model),
        "type": "object",
        "additionalProperties": False,
        "properties": properties,
    }
    return body | ({"required": required} if required else {})


def _add_default(properties: dict[str, Any], name: str, hint: Any, default: Any) -> None:  # noqa: ANN401 - any field
    if get_origin(hint) is Annotated:
        printed = _PRINT[get_args(hint)[1]](default)
        properties[name] = properties[name] | {"default": printed}
    elif isinstance(default, str | bool | int) and default != "":
        properties[name] = properties[name] | {"default": default}
