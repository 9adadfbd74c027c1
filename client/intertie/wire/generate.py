"""Generate Python source for the converters between a value class and a protobuf message.

Every task, run update and list entry is converted, and one function call per field would cost more
than the conversion. Each converter is therefore compiled with `exec` into one flat function:

    def read(pb):
        ...
        f = 'timeout_ms'; v_timeout_ms = ms_of_duration(pb.timeout) if has('timeout') else 0
        f = ''; return Model(name=pb.name, timeout_ms=v_timeout_ms)

`f` is the current field, for error messages. For a field `x`, `d_x` is its default, `c_x`
converts a nested message, and `e_x` and `n_x` are its enum tables. The source contains only
identifiers from this project's classes and descriptors, never data from a message.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import StrEnum
from typing import Any, NoReturn, Protocol

from google.protobuf.unknown_fields import UnknownFieldSet
from msgspec import NODEFAULT

from intertie.base.partial import check_complete, partial_class
from intertie.errors import CallerError
from intertie.wire.matching import FieldKind, Match, Override, enum_numbers, unset_is_default
from intertie.wire.scalars import (
    FieldError,
    UnknownStateError,
    fill_duration,
    fill_timestamp,
    ms_of_duration,
    ms_of_timestamp,
)
from intertie.wire.strictness import DESCRIPTIVE_ENUMS, STATE_ENUMS

Read = Callable[[Any], Any]
"""Converts a message to a value, or to None if it is skipped. Raises FieldError."""

Write = Callable[[Any, Any], None]
"""Writes a value into an empty message. Raises FieldError."""


class _Container(Protocol):
    """A repeated field of messages."""

    def add(self) -> object: ...

    def __len__(self) -> int: ...


_UNRECOGNIZED = "UNRECOGNIZED_"


class _SkippedError(Exception):
    """A message describes something that this version does not know."""


_WRITTEN_DEFAULTS = frozenset(
    {
        "kind",
        "objective",
        "priority",
        "isolation",
        "if_unavailable",
        "restore",
        "protocol",
        "affinity",
    }
)
"""The enum fields of a spec that have a value even at their default. Programs read them in JSON."""


class EnumTable(dict[int, Any]):
    """The members of a field's enum by number. `intertie.wire.strictness` rules the others."""

    def __init__(self, match: Match, enum: type[StrEnum], name: str) -> None:
        self._is_optional = match.optional
        self._enum = enum
        self._name = name

    def __missing__(self, number: int) -> StrEnum | None:
        if number == 0:
            raise FieldError("is required")
        if self._name in STATE_ENUMS:
            raise UnknownStateError(f"has the unknown value {number}")
        if self._name not in DESCRIPTIVE_ENUMS:
            # It has the type of the enum, but equals none of its members.
            unrecognized = str.__new__(self._enum, f"{_UNRECOGNIZED}{number}")
            unrecognized._name_ = unrecognized._value_ = f"{_UNRECOGNIZED}{number}"
            return unrecognized
        if substitute := DESCRIPTIVE_ENUMS[self._name]:
            return self._enum[substitute]
        if self._is_optional:
            return None
        raise _SkippedError


class _NumberTable(dict[StrEnum, int]):
    """Protobuf numbers by enum member. An unrecognized value gets back the number that it had."""

    def __missing__(self, member: StrEnum) -> int:
        return int(str(member).removeprefix(_UNRECOGNIZED))


def generate_reader(
    model: type[Any],
    matches: Sequence[Match],
    overrides: Sequence[Override],
    inner: Callable[[Match], Read],
    *,
    strict: bool,
) -> Read:
    """Compile the reader of a class. `inner` returns that of a nested message, once one is read.

    The reader of a `strict` message marks a value of which it skips a part. Writers refuse that.
    """
    source = _read_source(model, matches, overrides, strict=strict)
    read: Read = _run(source, model, matches, overrides, inner)["read"]
    return read


def generate_writer(
    model: type[Any],
    matches: Sequence[Match],
    overrides: Sequence[Override],
    inner: Callable[[Match], Write],
) -> Write:
    """Compile the writer of a class. `inner` is as for `generate_reader`."""
    source = _write_source(model, matches, overrides)
    write: Write = _run(source, model, matches, overrides, inner)["write"]
    return write


def _run(
    source: Iterable[str],
    model: type[Any],
    matches: Sequence[Match],
    overrides: Sequence[Override],
    inner: Callable[[Match], Callable[..., object]],
) -> dict[str, Any]:
    """Execute the source of a converter, and return its globals."""
    scope: dict[str, Any] = {
        "Model": model,
        "partial_class": partial_class,
        "check_complete": check_complete,
        "unknown_fields": UnknownFieldSet,
        "SkippedError": _SkippedError,
        "FieldError": FieldError,
        "CallerError": CallerError,
        "from_model_error": _from_model_error,
        "read_each": _read_each,
        "fill_each": _fill_each,
        "missing": _missing,
        "ms_of_duration": ms_of_duration,
        "ms_of_timestamp": ms_of_timestamp,
        "fill_duration": fill_duration,
        "fill_timestamp": fill_timestamp,
    }
    for match in matches:
        _bind(scope, match, inner)
    for i, override in enumerate(overrides):
        scope[f"read_{i}"], scope[f"write_{i}"] = override.read, override.write
    code = compile("\n".join(source), f"<wire of {model.__name__}>", "exec")
    exec(code, scope)  # noqa: S102 - the source contains only identifiers
    return scope


def _bind(
    scope: dict[str, Any], match: Match, inner: Callable[[Match], Callable[..., object]]
) -> None:
    name = match.name
    scope[f"d_{name}"] = match.fallback
    if match.kind in (FieldKind.MESSAGE, FieldKind.MESSAGES):

        def convert_first(*arguments: object) -> object:
            convert = scope[f"c_{name}"] = inner(match)  # Later calls go to it directly.
            return convert(*arguments)

        scope[f"c_{name}"] = convert_first
    if match.kind is FieldKind.MAP and match.inner is not None:
        scope[f"e_{name}"] = {member.value: member for member in match.inner}
    if match.kind is FieldKind.ENUM:
        assert match.inner is not None, name
        assert match.descriptor.enum_type is not None, name
        numbers = enum_numbers(match.inner, match.descriptor.enum_type)
        table = EnumTable(match, match.inner, match.descriptor.enum_type.name)
        table.update({number: member for member, number in numbers.items()})
        if match.fallback is not NODEFAULT or match.optional:
            table[0] = None if match.fallback is NODEFAULT else match.fallback
        scope[f"e_{name}"], scope[f"n_{name}"] = table, _NumberTable(numbers)


# --- message -> value ----------------------------------------------------------------------------


def _read_source(
    model: type[Any], matches: Sequence[Match], overrides: Sequence[Override], *, strict: bool
) -> Iterable[str]:
    values: dict[str, str] = {}
    yield "def read(pb):"
    yield "    f = ''"
    yield "    try:"
    yield "        has = pb.HasField"
    for match in matches:
        expression, can_fail = _read(match, zero_is_unset=unset_is_default(model))
        if can_fail:
            yield f"        f = {match.name!r}; v_{match.name} = {expression}"
            expression = f"v_{match.name}"
        values[match.name] = expression
    for i, override in enumerate(overrides):
        targets = "".join(f"v_{name}, " for name in override.fields)
        yield f"        f = {override.pb!r}; {targets} = read_{i}(pb.{override.pb})"
        values |= {name: f"v_{name}" for name in override.fields}
    arguments = ", ".join(f"{name}={value}" for name, value in values.items())
    cls = "Model"
    if strict:
        enums = [f"pb.{m.pb} not in e_{m.name}" for m in matches if m.kind is FieldKind.ENUM]
        cls = f"(partial_class(Model) if {' or '.join(['unknown_fields(pb)', *enums])} else Model)"
    yield f"        f = ''; return {cls}({arguments})"
    yield "    except SkippedError: return None"
    yield "    except FieldError as exc: raise exc.under(f) from None"
    yield "    except CallerError as error: raise from_model_error(error) from None"
    yield "    except ValueError as error: raise FieldError(str(error), f) from None"


def _has_explicit_zero(match: Match) -> bool:
    """Return whether a scalar is `optional` in the message, to tell 0 from another default."""
    return (
        match.descriptor.has_presence and match.fallback is not NODEFAULT and bool(match.fallback)
    )


def _read(match: Match, *, zero_is_unset: bool) -> tuple[str, bool]:  # noqa: C901 - a table
    """Return the expression that reads one field, and whether it can raise."""
    name = match.name
    value = f"pb.{match.pb}"
    has = f"has({match.pb!r})"
    unset = f"d_{name}"
    if match.fallback is NODEFAULT:
        unset = "None" if match.optional else "missing()"
    time = "0" if match.fallback is NODEFAULT else unset  # 0 means not set
    match match.kind:
        case FieldKind.SCALAR if match.optional or _has_explicit_zero(match):
            return f"{value} if {has} else {None if match.optional else unset}", False
        case FieldKind.SCALAR if (
            zero_is_unset and match.fallback is not NODEFAULT and match.fallback
        ):
            return f"{value} or d_{name}", False
        case FieldKind.SCALAR:
            return value, False
        case FieldKind.ENUM:
            return f"e_{name}[{value}]", True
        case FieldKind.MESSAGE:
            return f"c_{name}({value}) if {has} else {unset}", True
        case FieldKind.DURATION:
            return f"ms_of_duration({value}) if {has} else {time}", True
        case FieldKind.TIMESTAMP:
            return f"ms_of_timestamp({value}) if {has} else {time}", True
        case FieldKind.SCALARS:
            return f"tuple(r[:]) if (r := {value}) else ()", False
        case FieldKind.STRING_LIST:
            return f"tuple({value}.values) if {has} else None", False
        case FieldKind.MESSAGES:
            return f"read_each(c_{name}, r) if (r := {value}) else ()", True
        case FieldKind.MAP if match.inner:
            entries = f"e_{name}[k]: r[k] for k in r if k in e_{name}"
            return f"{{{entries}}} if (r := {value}) else {{}}", False
        case FieldKind.MAP:
            return f"{{k: r[k] for k in r}} if (r := {value}) else {{}}", False


def _from_model_error(error: CallerError) -> FieldError:
    """Convert a validation error from the model's constructor."""
    first = error.fields[0]
    return FieldError(first.description, first.field)


def _missing() -> NoReturn:
    raise FieldError("is required")


def _read_each(read: Read, container: Sequence[Any]) -> tuple[Any, ...]:
    done: list[Any] = []
    try:
        done.extend(map(read, container))
    except FieldError as exc:
        raise exc.under(f"[{len(done)}]") from None
    return tuple([value for value in done if value is not None])


# --- value -> message ----------------------------------------------------------------------------


def _write_source(
    model: type[Any], matches: Sequence[Match], overrides: Sequence[Override]
) -> Iterable[str]:
    yield "def write(m, pb):"
    yield "    if type(m) is not Model: check_complete(type(m))"
    yield "    f = ''"
    yield "    try:"
    for match in matches:
        yield f"        f = {match.name!r}; v = m.{match.name}"
        for line in _write(match, zero_is_unset=unset_is_default(model)):
            yield f"        {line}"
    for i, override in enumerate(overrides):
        yield f"        f = {override.pb!r}; pb.{override.pb} = write_{i}(m)"
    yield "    except FieldError as exc: raise exc.under(f) from None"
    yield "    except (TypeError, ValueError) as error: raise FieldError(str(error), f) from None"


def _omits_default(match: Match) -> bool:
    """An older reader would take the default of a new field for a setting that it does not know."""
    return match.fallback is not NODEFAULT and match.name not in _WRITTEN_DEFAULTS


def _write(match: Match, *, zero_is_unset: bool) -> Sequence[str]:  # noqa: C901 - a table
    """Return the statements that write one field from the variable `v`.

    Where an unset field means the default, defaults are skipped. That halves a typical spec.
    """
    name, target = match.name, f"pb.{match.pb}"
    given = "if v is not None: " if match.optional else ""
    match match.kind:
        case FieldKind.SCALAR if not match.optional and _has_explicit_zero(match):
            return (f"if v != d_{name}: {target} = v",)
        case FieldKind.SCALAR:
            return (f"{given or 'if v: '}{target} = v",)
        case FieldKind.ENUM if zero_is_unset and _omits_default(match):
            return (f"if v != d_{name}: {target} = n_{name}[v]",)
        case FieldKind.ENUM:
            return (f"{given}{target} = n_{name}[v]",)
        case FieldKind.MESSAGE if zero_is_unset and match.fallback is not NODEFAULT:
            fill = f"s = {target}; s.SetInParent(); c_{name}(v, s)"
            return (f"if v is not d_{name} and v != d_{name}: {fill}",)
        case FieldKind.MESSAGE:
            return (f"{given}s = {target}; s.SetInParent(); c_{name}(v, s)",)
        case FieldKind.DURATION if match.fallback or match.optional:
            return (f"{given}{target}.SetInParent(); fill_duration(v, {target})",)
        case FieldKind.DURATION:
            return (f"if v: fill_duration(v, {target})",)
        case FieldKind.TIMESTAMP:
            return (f"if v: fill_timestamp(v, {target})",)
        case FieldKind.SCALARS:
            return (f"if v: {target}.extend(v)",)
        case FieldKind.STRING_LIST:
            return (f"{given}{target}.SetInParent(); {target}.values.extend(v)",)
        case FieldKind.MESSAGES:
            return (f"if v: fill_each(c_{name}, v, {target})",)
        case FieldKind.MAP:
            return (f"if v: {target}.update(v)",)


def _fill_each(write: Write, values: Iterable[Any], container: _Container) -> None:
    try:
        for value in values:
            write(value, container.add())
    except FieldError as exc:
        raise exc.under(f"[{len(container) - 1}]") from None
