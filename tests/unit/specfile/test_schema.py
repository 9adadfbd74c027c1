"""The JSON Schema of task files matches the parser."""

import json
import re
from typing import Any

import pytest

from intertie.base.values import Value, fields, is_value
from intertie.formats.taskschema import task_schema
from intertie.model import spec as spec_model
from intertie.model.spec import REMOVED_FIELDS, TaskSpec

SCHEMA = task_schema()
DEFINITIONS: dict[str, Any] = SCHEMA["$defs"]


def test_schema_defines_every_model_class_and_field() -> None:
    models = [m for m in vars(spec_model).values() if is_value(m) and m is not Value]
    for model in models:
        properties = DEFINITIONS[model.__name__]["properties"]
        names = [field.name for field in fields(model) if (model, field.name) not in REMOVED_FIELDS]
        assert list(properties) == names
        assert DEFINITIONS[model.__name__]["additionalProperties"] is False
        assert DEFINITIONS[model.__name__]["description"]


def test_schema_root_is_task_spec_and_requires_only_run() -> None:
    assert SCHEMA["$ref"] == "#/$defs/TaskSpec"
    assert DEFINITIONS[TaskSpec.__name__]["required"] == ["run"]
    assert json.loads(json.dumps(SCHEMA)) == SCHEMA


def test_schema_prints_defaults_with_units() -> None:
    properties = DEFINITIONS["Resources"]["properties"]
    assert "The default is 512 MiB" in properties["memory"]["description"]
    assert "default" not in properties["cpu"], "it depends on the accelerators"
    assert DEFINITIONS["Readiness"]["properties"]["timeout"]["default"] == "10m"


@pytest.mark.parametrize(
    ("model", "field", "good", "bad"),
    [
        ("Resources", "memory", ["512MiB", "1.5GiB", "2 GB", "7"], ["512Mib", "-1", "1e3", ""]),
        (
            "RunSpec",
            "timeout",
            ["90s", "1h30m", "250ms", "0", "01:59:00", "2-12"],
            ["90", "1:30", "5min", "", "-5s"],
        ),
        ("Resources", "cpu", ["1", "0.5", "1500m"], ["1.5k", "-1", ""]),
    ],
)
def test_unit_patterns_match_parser(
    model: str, field: str, good: list[str], bad: list[str]
) -> None:
    _, *texts = DEFINITIONS[model]["properties"][field]["anyOf"]
    pattern = re.compile("|".join(text["pattern"] for text in texts))
    assert all(pattern.search(value) for value in good)
    assert not any(pattern.search(value) for value in bad)
