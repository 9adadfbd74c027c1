"""Validation of `data`, `model_weights`, and the URIs of outputs and checkpoints."""

import re
from collections.abc import Iterator

from intertie.model import inputs
from intertie.model.dependencies import TASK
from intertie.model.inputs import BLOB, LOCAL, digest_of, items_of, path_of, variable_of
from intertie.model.names import REGION
from intertie.model.spec import DataItem, TaskSpec
from intertie.model.texts import path_conflicts, relative_path_error, text_error
from intertie.model.units import format_size
from intertie.model.uris import VARIABLE, parse_https, parse_hub, parse_s3
from intertie.model.validate import limits
from intertie.model.validate.variants import smallest_disk
from intertie.model.validate.violations import Violations

_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,62}")
_SCHEMES = "file:, https://, s3://, hf://, modelscope://, volume: or task:"
_CLASS = re.compile(r"[a-z][a-z0-9_-]{0,62}")
_PARSERS = {
    inputs.S3: parse_s3,
    inputs.HTTPS: parse_https,
    **dict.fromkeys(inputs.HUB_SCHEMES, parse_hub),
}
_URI_REMEDY = (
    "Use file:PATH, s3://, hf://, modelscope://, https://, volume:NAME or task:NAME "
    "(docs/tasks/datasets.md)."
)


def check_data(spec: TaskSpec, violations: Violations, *, packed: bool) -> Iterator[None]:
    """Check each input, and check the inputs for conflicts with `run.files`."""
    if spec.checkpoint is not None and spec.checkpoint.uri:
        _check_destination("checkpoint.uri", spec.checkpoint.uri, violations)
    for i, output in enumerate(spec.outputs):
        if output.uri:
            _check_destination(f"outputs[{i}].uri", output.uri, violations)
            yield
    items = items_of(spec)
    if not items:
        return
    variables: dict[str, str] = {}
    for field, item in items:
        _check_item(field, item, violations, packed=packed)
        if item.mode == inputs.MOUNT and spec.run.network == "none":
            violations.contradiction(f"{field}.mode", "mount needs a network; remove run.network")
        if _NAME.fullmatch(item.name):  # An invalid name can be very long.
            variable = variable_of(item)
            if variable in variables:
                message = (
                    f"{item.name!r} and {variables[variable]}.name both map to {variable}; "
                    "rename one"
                )
                violations.contradiction(f"{field}.name", message)
            variables.setdefault(variable, field)
        yield
    _check_against_files(spec, violations)


def _check_item(field: str, item: DataItem, violations: Violations, *, packed: bool) -> None:
    if not _NAME.fullmatch(item.name):
        message = (
            f"{item.name[:80]!r} is not a valid name: use up to 63 letters, digits and _.-, "
            "starting with a letter"
        )
        violations.add(f"{field}.name", message)
    _check_uri(field, item, violations, packed=packed)
    if item.mode not in ("", inputs.READ, inputs.COPY, inputs.MOUNT, inputs.WRITE):
        violations.add(f"{field}.mode", f"{item.mode[:40]!r} is not read, copy, mount or write")
    elif item.mode == inputs.MOUNT and not item.uri.startswith(inputs.S3):
        violations.add(f"{field}.mode", "mount is only for s3:// inputs")
    elif item.mode == inputs.WRITE and not item.uri.startswith(inputs.VOLUME):
        violations.add(f"{field}.mode", "write is only for volumes; use copy to change an input")
    elif item.mode == inputs.COPY and item.uri.startswith(inputs.VOLUME):
        violations.add(f"{field}.mode", "a volume is always mounted; copy from it in run.setup")
    if item.data_class and not item.at and item.uri.startswith((*inputs.REMOTE, inputs.VOLUME)):
        violations.add(f"{field}.at", "must name the regions where data with a data_class is")
    if item.path and (problem := _path_error(item.path)):
        violations.add(f"{field}.path", problem)
    if item.data_class and not _CLASS.fullmatch(item.data_class):
        message = f"{item.data_class[:80]!r} is not a valid name (a-z, 0-9, - and _)"
        violations.add(f"{field}.data_class", message)
    for i, region in enumerate(item.at):
        if not REGION.fullmatch(region):
            violations.add(f"{field}.at[{i}]", f"{region[:80]!r} is not a valid region ID")


def _path_error(path: str) -> str | None:
    if "${" in path:
        return "cannot expand variables: give a fixed path"
    return relative_path_error(path)


def _check_uri(field: str, item: DataItem, violations: Violations, *, packed: bool) -> None:
    if not packed and item.uri.startswith(LOCAL):
        if problem := relative_path_error(item.uri.removeprefix(LOCAL).removesuffix("/")):
            violations.add(f"{field}.uri", problem)
        return
    if problem := _uri_error(item.uri):
        violations.add(f"{field}.uri", problem, remedy=_URI_REMEDY)
    elif not digest_of(item):
        if not 0 <= item.size <= limits.MAX_BYTES:
            violations.add(f"{field}.size", f"{item.size} is out of range")
    elif not 0 < item.size <= limits.MAX_FILES_BYTES:
        message = f"{item.size} is not between 1 byte and 1 TiB; routing and staging need the size"
        violations.add(f"{field}.size", message)


def _uri_error(uri: str) -> str:
    """Return why regions cannot download the URI, or "" if they can."""
    if not uri:
        return "is required"
    if len(uri) > limits.MAX_URI_CHARS:
        return f"is longer than {limits.MAX_URI_CHARS} characters"
    if problem := text_error(uri):
        return problem
    if uri.startswith(LOCAL):
        return f"{uri[:120]!r} is a local file; the client must upload it before submitting"
    if uri.startswith(TASK):
        return ""  # See `check_dependencies`.
    if uri.startswith(inputs.REMOTE):
        return _remote_error(uri)
    if uri.startswith(inputs.VOLUME):
        name, path = inputs.volume_of(DataItem(name="", uri=uri))
        if not inputs.VOLUME_NAME.fullmatch(name):
            return f"{name[:80]!r} is not a volume name (a-z, 0-9, - and _)"
        return path and relative_path_error(path)
    if not uri.startswith(BLOB):
        scheme = uri.partition(":")[0] if ":" in uri else ""
        if not scheme:
            return f"{uri[:120]!r} has no scheme"
        return f"the scheme {scheme[:40]}: is unknown; use {_SCHEMES}"
    if not digest_of(DataItem(name="", uri=uri)):
        return f"{uri[:120]!r} must have a digest of 64 lowercase hexadecimal digits"
    return ""


def _remote_error(uri: str) -> str:
    """Parse a URI with a placeholder for each `${VARIABLE}`. The node parses it again."""
    try:
        _PARSERS[uri[: uri.index("//") + 2]](VARIABLE.sub("xxx", uri))
    except ValueError as problem:
        return str(problem)
    return ""


def _check_destination(field: str, uri: str, violations: Violations) -> None:
    problem = _uri_error(uri) if uri.startswith(inputs.S3) else "must start with s3://"
    if problem:
        violations.add(field, problem)


def _check_against_files(spec: TaskSpec, violations: Violations) -> None:
    items = items_of(spec)
    files = [ref.path for ref in spec.run.files]
    for i, problem in path_conflicts([*files, *(path_of(item) for _, item in items)]):
        if i >= len(files):
            violations.contradiction(f"{items[i - len(files)][0]}.path", problem)
    size = inputs.copied_bytes(spec)
    field, disk = smallest_disk(spec)
    if size > disk:
        message = f"data, weights and files need {format_size(size)}, which exceeds {field}"
        if any(item.mode == inputs.COPY and item.uri.startswith(inputs.S3) for _, item in items):
            message += "; `mode: mount` reads a bucket without a copy"
        violations.contradiction(field, message)
