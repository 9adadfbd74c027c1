"""Compare real documents with the schemas in proto/schemas."""

import json
from functools import cache
from importlib import import_module
from typing import Any

from tools.environment import ROOT


@cache
def _validator(name: str) -> Any:
    def closed(node: dict[str, Any]) -> dict[str, Any]:
        return {"additionalProperties": False} | node if node.get("type") == "object" else node

    text = (ROOT / "proto" / "schemas" / f"{name}.json").read_text()
    jsonschema = import_module("jsonschema")  # It has no type hints.
    return jsonschema.Draft202012Validator(json.loads(text, object_hook=closed))


def assert_follows_schema(name: str, document: bytes) -> None:
    """Validate a document. Unlike for clients, a field that the schema lacks is an error."""
    _validator(name).validate(json.loads(document))
