"""Write a spec as a task file that `intertie.formats.specfile` reads back to the same spec."""

import re
from collections.abc import Callable, Mapping
from enum import StrEnum
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

import yaml

from intertie.base.partial import check_complete
from intertie.base.values import changed, fallback, fields, is_value
from intertie.base.wall_times import format_iso_time
from intertie.model.dependencies import for_member
from intertie.model.money import Money
from intertie.model.names import PIPELINE_LABEL, rerun_name
from intertie.model.schedules import is_repeated
from intertie.model.sharing import without_merge_options
from intertie.model.spec import TaskSpec, Unit
from intertie.model.task import Task
from intertie.model.units import format_bytes, format_milli, format_millis

_UNITS: Mapping[Unit, Callable[[int], str]] = {
    Unit.BYTES: format_bytes,
    Unit.MILLIS: format_millis,
    Unit.MILLI: format_milli,
}
_OTHER_LINE_ENDS = re.compile("[\x85\u2028\u2029]")
_NEEDS_QUOTES = re.compile("^0o|[\N{FULLWIDTH COMMA}\N{IDEOGRAPHIC COMMA}]")


class _Dumper(yaml.SafeDumper):
    """Writes scripts as blocks, and quotes what the reader would refuse or take for a number."""

    def represent_str(self, data: str) -> yaml.ScalarNode:
        style = None
        if _OTHER_LINE_ENDS.search(data):
            style = '"'
        elif "\n" in data:
            style = "|"
        elif _NEEDS_QUOTES.search(data):
            style = "'"
        return self.represent_scalar("tag:yaml.org,2002:str", data, style)


_Dumper.add_representer(str, _Dumper.represent_str)


def for_new_task(task: Task, spec: TaskSpec) -> TaskSpec:
    """Return a task's complete spec without what its submission added.

    A member selects itself, and gets another name, so that it does not stand in for its array.
    """
    spec = without_merge_options(spec)
    labels = {key: value for key, value in spec.labels.items() if key != PIPELINE_LABEL}
    if task.group and is_repeated(spec):
        start_at = format_iso_time(task.scheduled_ms)  # The program may choose its data by it.
        spec = changed(for_member(spec, task.index), start_at=start_at, schedule=None)
        spec = changed(spec, name=rerun_name(spec.name, task.id))
    elif task.group and not task.is_service:
        spec = changed(spec, name=rerun_name(spec.name, task.id), indexes=str(task.index))
    array = 0 if spec.indexes or spec.matrix else spec.array
    return changed(spec, project="", labels=labels, array=array, payload=None)


def format_spec(spec: TaskSpec) -> str:
    """Return a spec as YAML, without the fields that have their default value."""
    return yaml.dump(_plain(TaskSpec, spec), Dumper=_Dumper, sort_keys=False, allow_unicode=True)


def plain_fields(model: type[Any], value: object) -> dict[str, object]:
    """Return all top-level fields of a value, as a file has them."""
    hints = get_type_hints(model, include_extras=True)
    return {f.name: _plain(hints[f.name], getattr(value, f.name)) for f in fields(model)}


def _plain(hint: Any, value: Any) -> object:  # noqa: ANN401 - a type hint, and a value of that type
    origin, arguments = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType):
        return None if value is None else _plain(arguments[0], value)
    if origin is Annotated:
        return _UNITS[arguments[1]](value)
    if origin is tuple:
        return [_plain(arguments[0], item) for item in value]
    if isinstance(value, Money | StrEnum):
        return str(value)
    if not is_value(hint):
        return dict(value) if origin is Mapping else value
    check_complete(type(value))
    hints = get_type_hints(hint, include_extras=True)
    return {
        field.name: _plain(hints[field.name], getattr(value, field.name))
        for field in fields(hint)
        if field.required or getattr(value, field.name) != fallback(field)
    }
