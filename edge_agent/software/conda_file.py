"""Read a conda environment file as micromamba does. No I/O."""

import json
import posixpath
import re

import msgspec
import yaml

from intertie.base.values import Value, field
from intertie.errors import invalid
from intertie.model.spec import PythonSpec
from intertie.model.validate.run import RESERVED_ENV

_KEYS = {"channels", "dependencies", "variables", "name", "prefix"}
_SELECTORS = {"sel(linux)": True, "sel(unix)": True, "sel(osx)": False, "sel(win)": False}
_PIP = re.compile(r"(.*::)?pip(?![\w.-])")


class _Document(Value, frozen=True, kw_only=True):
    dependencies: list[str | dict[str, str | list[str]]]
    channels: list[str] = field(default_factory=list)
    variables: dict[str, str] = field(default_factory=dict)


class CondaFile(Value, frozen=True, kw_only=True):
    """An environment file, divided by the tool that installs each part.

    Attributes:
        for_micromamba: A file with only the channels and the conda packages.
        pip_lines: The `pip` section.
        variables: The variables that activation sets.
        has_local_channel: Whether a channel is among the task's files.
        warnings: Messages for the user.
    """

    for_micromamba: str
    pip_lines: list[str]
    variables: dict[str, str]
    has_local_channel: bool
    warnings: list[str]


def read_conda_file(python: PythonSpec, text: str) -> CondaFile:
    """Parse the text of `python.file`, and add `python.version`. Raises CallerError."""
    try:
        content = yaml.load(text, yaml.BaseLoader)  # noqa: S506 - it creates only text, so 1.10 stays
        given = {key: value for key, value in dict(content or {}).items() if value}
        document = msgspec.convert(given, _Document)
        packages, pip_lines = _split_dependencies(document)
    except (yaml.YAMLError, ValueError, TypeError, RecursionError) as exc:
        problem = f"{python.file} is not a conda environment file: {exc}"
        raise invalid("run.python.file", problem) from None
    for name, value in document.variables.items():
        is_reserved = name.upper() == "PATH" or name.upper().startswith(RESERVED_ENV)
        if is_reserved or not name.isidentifier() or "\0" in value:
            raise invalid("run.python.file", f"`variables` cannot set {name!r}; see run.env")
    if python.version:
        packages.append(f"python={python.version}")
    if (pip_lines or python.requirements) and not any(map(_PIP.match, packages)):
        packages.append("pip")
    directory = posixpath.dirname(python.file) or "."
    channels = [f"./{directory}/{each}" if each[:1] == "." else each for each in document.channels]
    own_part = {"channels": channels or ["conda-forge"], "dependencies": packages}
    # micromamba converts the names to upper case, but a program may read them as they are written.
    upper_case = {name.upper(): value for name, value in document.variables.items()}
    return CondaFile(
        for_micromamba=json.dumps(own_part),
        pip_lines=pip_lines,
        variables=upper_case | document.variables,
        has_local_channel=any(each.startswith(".") for each in channels),
        warnings=[f"{python.file}: `{key}` has no effect" for key in sorted(given.keys() - _KEYS)],
    )


def _split_dependencies(document: _Document) -> tuple[list[str], list[str]]:
    """Return the conda packages for Linux, and the lines for pip."""
    packages: list[str] = []
    pip_lines: list[str] = []
    for entry in document.dependencies:
        if isinstance(entry, str):
            packages.append(entry)
            continue
        for key, value in entry.items():
            if key == "pip" and (isinstance(value, list) or not value):
                pip_lines += value
            elif key not in _SELECTORS or isinstance(value, list):
                raise ValueError(f"`{key}:` is no package, `pip:` list or `sel(linux): PACKAGE`")
            elif _SELECTORS[key]:
                packages.append(value)
    return packages, pip_lines
