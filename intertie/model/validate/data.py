"""Validation of `data` and `model_weights`."""

import re

from intertie.model.inputs import BLOB, LOCAL, digest_of, items_of, path_of, variable_of
from intertie.model.names import REGION
from intertie.model.spec import DataItem, TaskSpec
from intertie.model.texts import path_conflicts, relative_path_error, text_error
from intertie.model.validate import limits
from intertie.model.validate.violations import Violations

_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,62}")
_CLASS = re.compile(r"[a-z][a-z0-9_-]{0,62}")
_URI_REMEDY = (
    f"Use {LOCAL}PATH for a file next to the task file, or {BLOB}DIGEST with a size for a blob "
    "that your project uploaded."
)


def check_data(spec: TaskSpec, violations: Violations, *, packed: bool) -> None:
    """Check each input, and check the inputs for conflicts with `run.files`."""
    items = items_of(spec)
    if not items:
        return
    if len(items) > limits.MAX_LIST:
        violations.too_large("data", f"{len(items)} items in total; the limit is {limits.MAX_LIST}")
        return
    variables: dict[str, str] = {}
    for field, item in items:
        _check_item(field, item, violations, packed=packed)
        variable = variable_of(item)
        if variable in variables:
            message = (
                f"{item.name[:80]!r} and {variables[variable]}.name both map to {variable}; "
                "rename one"
            )
            violations.contradiction(f"{field}.name", message)
        variables.setdefault(variable, field)
    _check_against_files(spec, violations)


def _check_item(field: str, item: DataItem, violations: Violations, *, packed: bool) -> None:
    if not _NAME.fullmatch(item.name):
        message = (
            f"{item.name[:80]!r} is not a valid name: use up to 63 letters, digits and _.-, "
            "starting with a letter"
        )
        violations.add(f"{field}.name", message)
    _check_uri(field, item, violations, packed=packed)
    if item.path and (problem := relative_path_error(item.path)):
        violations.add(f"{field}.path", problem)
    if item.data_class and not _CLASS.fullmatch(item.data_class):
        message = f"{item.data_class[:80]!r} is not a valid name (a-z, 0-9, - and _)"
        violations.add(f"{field}.data_class", message)
    if len(item.at) > limits.MAX_LIST:
        violations.too_large(f"{field}.at", f"the limit is {limits.MAX_LIST} entries")
    for i, region in enumerate(item.at):
        if not REGION.fullmatch(region):
            violations.add(f"{field}.at[{i}]", f"{region[:80]!r} is not a valid region ID")


def _check_uri(field: str, item: DataItem, violations: Violations, *, packed: bool) -> None:
    if not packed and item.uri.startswith(LOCAL):
        if problem := relative_path_error(item.uri.removeprefix(LOCAL)):
            violations.add(f"{field}.uri", problem)
        return
    if problem := _uri_error(item.uri):
        violations.add(f"{field}.uri", problem, remedy=_URI_REMEDY)
    elif not 0 < item.size <= limits.MAX_FILES_BYTES:
        message = f"{item.size} is not between 1 byte and 64 GiB; routing and staging need the size"
        violations.add(f"{field}.size", message)


def _uri_error(uri: str) -> str:
    """Return why regions cannot download the URI, or "" if they can."""
    if not uri:
        return "is required"
    if problem := text_error(uri):
        return problem
    if uri.startswith(LOCAL):
        return f"{uri[:120]!r} is a local file; the client must upload it before submitting"
    if not uri.startswith(BLOB):
        scheme = uri.partition(":")[0] if ":" in uri else ""
        if not scheme:
            return f"{uri[:120]!r} has no scheme"
        return f"the scheme {scheme[:40]}: is not supported by this version"
    if not digest_of(DataItem(name="", uri=uri)):
        return f"{uri[:120]!r} must have a digest of 64 lowercase hexadecimal digits"
    return ""


def _check_against_files(spec: TaskSpec, violations: Violations) -> None:
    items = items_of(spec)
    files = [ref.path for ref in spec.run.files]
    for i, problem in path_conflicts([*files, *(path_of(item) for _, item in items)]):
        if i >= len(files):
            violations.contradiction(f"{items[i - len(files)][0]}.path", problem)
    size = sum(item.size for _, item in items) + sum(ref.size for ref in spec.run.files)
    if size > spec.resources.disk:
        message = f"data, weights and files need {size} bytes, which exceeds resources.disk"
        violations.contradiction("resources.disk", message)
