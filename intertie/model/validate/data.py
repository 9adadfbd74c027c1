"""Checks of `data` and `model_weights`: what they are called, where they are, how large."""

import re

from intertie.model.inputs import BLOB, LOCAL, digest_of, items_of, path_of, variable_of
from intertie.model.names import REGION
from intertie.model.spec import DataItem, TaskSpec
from intertie.model.texts import path_conflicts, relative_path_error, text_error
from intertie.model.validate import limits
from intertie.model.validate.violations import Violations

_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,62}")
_CLASS = re.compile(r"[a-z][a-z0-9_-]{0,62}")
_GIVE = (
    f"Write {LOCAL}PATH for a file beside the task file, or {BLOB}DIGEST and size for a blob that"
    " your project uploaded."
)


def check_data(spec: TaskSpec, found: Violations, *, packed: bool) -> None:
    """Check all data of a spec, by itself and beside `run.files`."""
    items = items_of(spec)
    if not items:
        return
    if len(items) > limits.MAX_LIST:
        found.too_large("data", f"{len(items)} items in all; the limit is {limits.MAX_LIST}")
        return
    variables: dict[str, str] = {}
    for field, item in items:
        _item(field, item, found, packed=packed)
        variable = variable_of(item)
        if variable in variables:
            told = f"{item.name[:80]!r} is {variable}, as {variables[variable]}.name is"
            found.contradiction(f"{field}.name", told)
        variables.setdefault(variable, field)
    _beside_files(spec, found)


def _item(field: str, item: DataItem, found: Violations, *, packed: bool) -> None:
    if not _NAME.fullmatch(item.name):
        told = f"{item.name[:80]!r} is no name: up to 63 letters, digits and _.-, a letter first"
        found.add(f"{field}.name", told)
    _uri(field, item, found, packed=packed)
    if item.path and (fault := relative_path_error(item.path)):
        found.add(f"{field}.path", fault)
    if item.data_class and not _CLASS.fullmatch(item.data_class):
        told = f"{item.data_class[:80]!r} is no name (a-z, 0-9, - and _)"
        found.add(f"{field}.data_class", told)
    if len(item.at) > limits.MAX_LIST:
        found.too_large(f"{field}.at", f"the limit is {limits.MAX_LIST} entries")
    for i, region in enumerate(item.at):
        if not REGION.fullmatch(region):
            found.add(f"{field}.at[{i}]", f"{region[:80]!r} is not the id of a region")


def _uri(field: str, item: DataItem, found: Violations, *, packed: bool) -> None:
    if not packed and item.uri.startswith(LOCAL):
        if fault := relative_path_error(item.uri.removeprefix(LOCAL)):
            found.add(f"{field}.uri", fault)
        return
    if fault := _unfetchable(item.uri):
        found.add(f"{field}.uri", fault, remedy=_GIVE)
    elif not 0 < item.size <= limits.MAX_FILES_BYTES:
        told = f"{item.size} is not between 1 byte and 64 GiB; routing and staging go by it"
        found.add(f"{field}.size", told)


def _unfetchable(uri: str) -> str:
    """Why no region can bring it; empty if each can."""
    if not uri:
        return "must be given"
    if fault := text_error(uri):
        return fault
    if uri.startswith(LOCAL):
        return f"{uri[:120]!r} is on the client's machine; clients pack it"
    if not uri.startswith(BLOB):
        scheme = uri.partition(":")[0] if ":" in uri else ""
        said = f"{scheme[:40]}: is not fetched" if scheme else f"{uri[:120]!r} has no scheme"
        return f"{said} by this version"
    if not digest_of(DataItem(name="", uri=uri)):
        return f"{uri[:120]!r} has no digest of 64 lower-case hexadecimal digits"
    return ""


def _beside_files(spec: TaskSpec, found: Violations) -> None:
    items = items_of(spec)
    files = [ref.path for ref in spec.run.files]
    for i, why in path_conflicts([*files, *(path_of(item) for _, item in items)]):
        if i >= len(files):
            found.contradiction(f"{items[i - len(files)][0]}.path", why)
    size = sum(item.size for _, item in items) + sum(ref.size for ref in spec.run.files)
    if size > spec.resources.disk:
        told = f"data, weights and files take {size} bytes, more than resources.disk has"
        found.contradiction("resources.disk", told)
