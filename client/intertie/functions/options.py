"""The options of a remote function. docs/tasks/functions.md describes them."""

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from intertie.base.values import changed
from intertie.errors import invalid
from intertie.formats.specfile import spec_from_dict
from intertie.functions.shipping import PYTHON_VERSION
from intertie.model.inputs import items_of
from intertie.model.pins import can_change
from intertie.model.spec import PythonSpec, RunSpec
from intertie.model.units import parse_millis

_SHORT_FORMS = {
    **{name: ("resources", name) for name in ("accelerators", "cpu", "memory", "disk")},
    **{name: ("run", name) for name in ("image", "build", "secrets", "env")},
    "requirements": ("run", "python"),
    "within": ("residency", "within"),
}
_TASKS_ONLY = {
    "array",
    "indexes",
    "matrix",
    "gang",
    "service",
    "outputs",
    "command",
    "shell",
    "cwd",
}


class FunctionOptions:
    """The validated keyword arguments of the decorator. Raises CallerError."""

    def __init__(self, name: str, given: Mapping[str, Any]) -> None:
        fields = {key: value for key, value in given.items() if value is not None}
        self.name, self.base = name, Path.cwd()
        for key in sorted(fields.keys() & {"gpu", "gpus", "num_gpus"}):  # as in Modal and Ray
            raise invalid(key, "is not an option.", remedy=_accelerators_hint(fields[key]))
        self.include = _patterns(fields.pop("include", ()))
        self.context: str = fields.pop("context", "")
        self.max_workers = whole_number("max_workers", fields.pop("max_workers", 4), 1)
        self.retries = whole_number("retries", fields.pop("retries", 2), 0)
        self.timeout_s = _seconds("timeout", fields.pop("timeout", 0))
        self.idle_s = _seconds("idle_timeout", fields.pop("idle_timeout", 60))
        self.results: str = fields.pop("results", "safe")
        if self.results not in ("safe", "pickle"):
            raise invalid("results", 'must be "safe" or "pickle"')
        for group in ("run", "resources", "residency", "tolerance"):
            if not isinstance(fields.setdefault(group, {}), dict):
                raise invalid(group, "must be a dict, as in a task file")
        for short in _SHORT_FORMS.keys() & fields.keys():
            group, field = _SHORT_FORMS[short]
            if field in fields[group]:
                raise invalid(short, f"cannot be combined with {group}.{field}")
            fields[group] = {**fields[group], field: fields.pop(short)}
        if refused := _TASKS_ONLY & {*fields, *fields["run"]}:
            raise invalid(min(refused), "is not available for a function; submit a task instead")
        fields.setdefault("name", re.sub(r"[^A-Za-z0-9_.-]", "", name).lstrip("_.-")[:63])
        if not fields["resources"].get("accelerators"):
            fields["resources"] = {"memory": "1GiB", **fields["resources"]}
        fields["tolerance"] = {"max_attempts": self.retries + 1, **fields["tolerance"]}
        entrypoint = [""] if fields["run"].get("image") else []
        fields["run"] = {"command": ["python3"], "entrypoint": entrypoint, **fields["run"]}
        spec = spec_from_dict(fields, name)
        self.spec = changed(spec, run=_for_function(spec.run))

    def unpinned_inputs(self) -> list[str]:
        """Return the names of the remote inputs that can change after a worker has fetched them."""
        return [item.name for _, item in items_of(self.spec) if can_change(item.uri)]


def _for_function(run: RunSpec) -> RunSpec:
    """Give each environment without an image the caller's Python version."""

    def versioned(python: PythonSpec | None, image: str) -> PythonSpec | None:
        if python is None or image or python.version:
            return python
        return changed(python, version=PYTHON_VERSION)

    variants = []
    for i, variant in enumerate(run.variants):
        if variant.command or variant.gang:
            raise invalid(f"run.variants[{i}]", "cannot set command or gang for a function")
        python = versioned(variant.python or run.python, variant.image or run.image)
        variants.append(changed(variant, python=python))
    if not run.entrypoint and any(variant.image for variant in variants):
        run = changed(run, entrypoint=("",))
    return changed(run, python=versioned(run.python, run.image), variants=tuple(variants))


def _accelerators_hint(value: object) -> str:
    if type(value) is int:
        return f'Use accelerators={{"count": {value}}}, or name a model, as in "H100:{value}".'
    model, _, count = (value if isinstance(value, str) else "H100").partition(":")
    return f'Use accelerators="{model}:{count or 1}".'


def _patterns(value: object) -> tuple[str, ...]:
    patterns: Sequence[Any] = value if isinstance(value, list | tuple) else [value]
    if not all(each and isinstance(each, str | os.PathLike) for each in patterns):
        raise invalid("include", 'must be a list of paths or patterns, as in ["conf/*.yaml"]')
    return tuple(map(os.fspath, patterns))


def whole_number(field: str, value: object, minimum: int) -> int:
    """Validate an integer option."""
    if type(value) is not int or value < minimum:
        raise invalid(field, f"must be an integer of at least {minimum}")
    return value


def _seconds(field: str, value: object) -> float:
    text = f"{value:.3f}s" if isinstance(value, int | float) else str(value)
    return parse_millis(text, field) / 1_000
