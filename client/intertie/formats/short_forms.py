"""Expand the short forms of a task file, such as `array: 0-99%4`, to the fields of `TaskSpec`."""

import logging
import re
from decimal import Decimal

from intertie.errors import invalid
from intertie.formats.converter import as_text, describe, fields_of
from intertie.formats.strictyaml import YamlNode
from intertie.model.arrays import MAX_INDEX
from intertie.model.lookalikes import lookalike_hint

_RANGES = re.compile(r"([0-9]+[-,][^%]*)(?:%([0-9]{1,9}))?")
_THOUSANDS = re.compile(r"[1-9][0-9]{0,2}(,[0-9]{3}){1,3}")
_SEPARATORS = re.compile(r"[\s,;\N{FULLWIDTH COMMA}\N{IDEOGRAPHIC COMMA}\N{FULLWIDTH SEMICOLON}]+")
_NUMBER_RANGE = re.compile(r"[0-9]{1,3}(-|\.\.)[0-9]+")

_log = logging.getLogger("intertie.files")


def expand_short_forms(root: YamlNode) -> YamlNode:
    """Return a task in its long form. Raises INVALID_FIELD for a form with two readings."""
    task = fields_of(root)
    if "kind" in task and task["kind"].value == "workspace":
        task.setdefault("run", YamlNode({}, root.line))
    if "schedule" in task and isinstance(task["schedule"].value, str):
        task["schedule"] = YamlNode({"cron": task["schedule"]}, task["schedule"].line)
    _wrap_shell_command(task.get("run"))
    expand_python(task.get("run"))
    expand_build(task.get("run"))
    _expand_variants(root)
    return _long_array(root)


def _long_array(root: YamlNode) -> YamlNode:
    """Expand `array: RANGES[%MAX_PARALLEL]`, and `matrix` as a mapping of names to values."""
    if not isinstance(root.value, dict):
        return root
    parts = dict(root.value)
    array, matrix = parts.get("array"), parts.get("matrix")
    if array and "indexes" not in parts and (short := _RANGES.fullmatch(_text(array))):
        _refuse_thousands(short[1])
        del parts["array"]
        parts["indexes"] = YamlNode(short[1], array.line)
        if short[2]:
            parts.setdefault("max_parallel", YamlNode(int(short[2]), array.line))
    if "indexes" in parts:
        parts["indexes"] = as_text(parts["indexes"])
    if matrix and isinstance(matrix.value, dict) and matrix.value:
        parameters = []
        for name, node in matrix.value.items():
            listed = node.value if isinstance(node.value, list) else [node]
            if len(listed) == 1 and listed[0].is_bare:
                _refuse_several_values(name, listed[0].typed or "", is_list=listed is node.value)
            values = list(map(as_text, listed))
            parameter = {"name": YamlNode(name, node.line), "values": YamlNode(values, node.line)}
            parameters.append(YamlNode(parameter, node.line))
        parts["matrix"] = YamlNode(parameters, matrix.line)
    return YamlNode(parts, root.line)


def _text(node: YamlNode) -> str:
    return node.value if isinstance(node.value, str) else describe(node)


def _refuse_thousands(text: str) -> None:
    count = text.replace(",", "")
    if _THOUSANDS.fullmatch(text) and int(count) <= MAX_INDEX + 1:
        raise invalid(
            "array",
            f"{text} can be a number of members or a list of indexes",
            remedy=f"Write `array: {count}`, or `indexes: {text}` for only these indexes.",
        )


def _refuse_several_values(name: str, text: str, *, is_list: bool) -> None:
    """Refuse the only value of a parameter if it looks like several."""
    values = _SEPARATORS.split(text[:200].strip())
    if is_list and " " in text and not all(value[:1].isdecimal() for value in values):
        return  # A sentence, such as a prompt.
    if len(values) > 1 or _NUMBER_RANGE.fullmatch(text):
        example = f"[{', '.join(values)}]" if len(values) > 1 else "each value, as in [0, 1, 2]"
        raise invalid(
            f"matrix.{name}",
            f"{text[:80]!r} is one value, and would run one member{lookalike_hint(text)}",
            remedy=f"Write {example}. If you mean one value, put it in quotes.",
        )


def _wrap_shell_command(run: YamlNode | None) -> None:
    """Accept `command`, also that of a variant, as a single string if `shell` is true."""
    if run is None or not isinstance(run.value, dict):
        return
    shell, variants = run.value.get("shell"), run.value.get("variants")
    listed = variants.value if variants and isinstance(variants.value, list) else []
    for owner in (run, *listed) if shell and shell.value is True else ():
        if not isinstance(owner.value, dict):
            continue
        if (command := owner.value.get("command")) and isinstance(command.value, str | bool):
            owner.value["command"] = YamlNode([command], command.line)


def _expand_variants(root: YamlNode) -> None:
    """Expand the short forms in variants, and warn about settings that they do not inherit."""
    task = fields_of(root)
    run = fields_of(task.get("run"))
    variants = run.get("variants")
    if variants is None or not isinstance(variants.value, list):
        return
    for i, node in enumerate(variants.value):
        expand_python(node)
        expand_build(node)
        variant = fields_of(node)
        variant.setdefault("when", YamlNode({}, node.line))
        for section, parent in (("resources", task), ("gang", task), ("python", run)):
            lost = fields_of(parent.get(section)).keys() - fields_of(variant.get(section)).keys()
            lost -= {"accelerators", "requirements", "file"}  # Replacing these is the purpose.
            if section in variant and lost:
                _log.warning(
                    "run.variants[%d].%s replaces the whole section. To keep %s, repeat it there.",
                    i,
                    section,
                    ", ".join(sorted(lost)),
                )


def expand_python(run: YamlNode | None) -> None:
    """Accept the short forms of `run.python`: a list of requirements, a version or a path."""
    if run is None or not isinstance(run.value, dict):
        return
    python = run.value.get("python")
    if python is None or python.value is None:
        return
    if isinstance(python.value, dict):
        parts = dict(python.value)
    elif isinstance(python.value, list):
        parts = {"requirements": python}
    else:
        is_version = re.fullmatch(r"[0-9.]+|true|false", describe(python))
        parts = {"version" if is_version else "file": python}
    requirements, version = parts.get("requirements"), parts.get("version")
    if requirements and isinstance(requirements.value, str) and "file" not in parts:
        parts["file"] = parts.pop("requirements")
    if (file := parts.get("file")) and isinstance(file.value, str):
        parts["file"] = YamlNode(file.value.removeprefix("./"), file.line)
    if version and isinstance(version.value, Decimal):  # A decimal keeps the zero of 3.10.
        parts["version"] = YamlNode(str(version.value), version.line)
    run.value["python"] = YamlNode(parts, python.line)


def expand_build(run: YamlNode | None) -> None:
    """Accept a script as the short form of `run.build`, and paths such as `./kernels/`."""
    fields = fields_of(run)
    build = fields.get("build")
    if build is None or build.value is None:
        return
    parts = dict(build.value) if isinstance(build.value, dict) else {"script": build}
    if "cache_key" in parts:
        parts["cache_key"] = as_text(parts["cache_key"])
    if (files := parts.get("files")) and isinstance(files.value, list):
        parts["files"] = YamlNode(list(map(_plain_path, files.value)), files.line)
    fields["build"] = YamlNode(parts, build.line)


def _plain_path(node: YamlNode) -> YamlNode:
    if not isinstance(node.value, str):
        return node
    return YamlNode(node.value.removesuffix("/").removeprefix("./"), node.line)
