"""Compare the variables of a module between the caller and a worker. Both run this file.

After `setattr(config, name, value)`, the caller cannot tell a changed variable from one that each
host computes for itself. Sending it or omitting it could be wrong, so a difference is an error.
"""

import functools
import hashlib
import json
import os
from argparse import Namespace
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import fields, is_dataclass
from enum import Enum
from types import SimpleNamespace

from intertie.functions.exceptions import WorkerError
from intertie.functions.script import Places, module_globals, with_caller_paths


def digests(variables: Mapping[str, object], places: Places = ()) -> dict[str, str]:
    """Return a SHA-256 digest of each public variable that has only numbers, text and paths."""
    found = {}
    for name, value in variables.items():
        if name.startswith("_"):
            continue
        with suppress(TypeError, ValueError, RecursionError):
            text = json.dumps(value, default=_as_json, ensure_ascii=False)
            text = with_caller_paths(text, places)
            found[name] = hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()
    return found


def check_variables(module: str, places: Places, expected: Mapping[str, str]) -> None:
    """Raise `WorkerError` unless a worker's import has given the module the caller's values."""
    try:
        found = _imported_digests(module, tuple(places))
    except ImportError:  # A function that needs the module gets this error itself.
        return
    if names := sorted(name for name in expected if found.get(name) != expected[name]):
        listed = ", ".join(f"{module}.{name}" for name in names)
        raise WorkerError(
            f"A worker has other values than your process for {listed}. Your code changes "
            f"{module} with setattr(), vars() or globals(), so it may have set them. "
            f"To send a value, assign it by name: {module}.NAME = value. "
            "If each worker computes its own, start its name with an underscore."
        )


@functools.cache
def _imported_digests(module: str, places: Places) -> dict[str, str]:
    """Keep the first result, because a warm worker's calls may change the variables."""
    return digests(module_globals(module), places)


def _as_json(value: object) -> object:
    if isinstance(value, set | frozenset):
        return sorted(value)
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if isinstance(value, Enum):
        return value.name
    if isinstance(value, Namespace | SimpleNamespace):
        return vars(value)
    if is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in fields(value)}
    raise TypeError
