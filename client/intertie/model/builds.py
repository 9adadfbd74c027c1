"""What the script of `run.build` names: uploaded files, variables and secrets."""

import re
from collections.abc import Iterable

from intertie.model.spec import BuildSpec, RunSpec

_REFERENCE = re.compile(r"\$\{?([A-Za-z_]\w*)", re.ASCII)


def builds_of(run: RunSpec) -> dict[str, BuildSpec]:
    """Return the builds of a task and of its variants, by field."""
    builds = {f"run.variants[{i}].build": each.build for i, each in enumerate(run.variants)}
    builds["run.build"] = run.build
    return {field: build for field, build in builds.items() if build is not None}


def variables_in(text: str) -> set[str]:
    """Return the names that a text refers to as `$NAME` or `${NAME}`, even in a comment."""
    return set(_REFERENCE.findall(text))


def named_variables(run: RunSpec, text: str) -> set[str]:
    """Return `variables_in` a text, and those that their values in `run.env` refer to in turn."""
    names: set[str] = set()
    pending = variables_in(text)
    while pending:
        name = pending.pop()
        names.add(name)
        pending |= variables_in(run.env.get(name, "")) - names
    return names


def is_within(path: str, roots: Iterable[str]) -> bool:
    """Return whether a relative path is one of `roots`, or below one. The root `.` has all."""
    return any(root in (".", path) or path.startswith(f"{root}/") for root in roots)
