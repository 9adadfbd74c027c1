"""Encode results so that a client can decode them without trusting the region (CWE-502).

A value is a tag (1 byte) and a count (4 bytes), followed by that many bytes or values. Decoding
calls only the constructors named here and in `_LIBRARIES`, imports only those libraries, numpy and
torch, and fills in instances of the caller's classes without running their code.
"""

import ctypes
import dataclasses
import re
import struct
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from enum import Enum, Flag
from importlib import import_module
from pathlib import PosixPath
from types import MemberDescriptorType
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from intertie.functions import codec_arrow, codec_pandas, codec_pillow

MAX_DEPTH, MAX_VALUES = 100, 10_000_000
"""Limits on the nesting of a result, and on the number of items in all its containers."""
_MAX_EQUAL_HASHES = 1_000

FindClass = Callable[[str, str], Any]
"""Returns the caller's class for a module and a qualified name. Raises LookupError."""

_HEAD, _FLOAT = struct.Struct(">BI"), struct.Struct(">d")
_SCALARS: dict[type, tuple[Callable[[Any], bytes], Callable[[bytes], object]]] = {
    type(None): (lambda _: b"", lambda _: None),
    bool: (bytes, bool),
    int: (
        lambda n: n.to_bytes(n.bit_length() // 8 + 1, signed=True),
        lambda data: int.from_bytes(data, signed=True),
    ),
    float: (_FLOAT.pack, lambda data: _FLOAT.unpack(data)[0]),
    str: (lambda s: s.encode(errors="surrogatepass"), lambda b: b.decode(errors="surrogatepass")),
    bytes: (bytes, bytes),
    bytearray: (bytes, bytearray),
}
"""How to write and read each type that is stored as bytes."""
_MAPPINGS = (dict, OrderedDict, Counter)
_TYPES: list[Any] = [*_SCALARS, list, tuple, deque, set, frozenset, *_MAPPINGS, object]
_TAGS = {cls: tag for tag, cls in enumerate(_TYPES)}
_FROM_TEXT: dict[str, Callable[[str], object]] = {
    **{cls.__name__: cls for cls in (str, complex, Decimal, UUID, PosixPath)},
    **{cls.__name__: cls.fromisoformat for cls in (datetime, date, time)},
}
_FACTORIES = {cls.__name__: cls for cls in (list, set, dict, int, float, str, deque, Counter)}
_NUMPY_DTYPE = re.compile(r"[<>|][biufcSUMm][0-9]{1,9}(\[\w{1,12}\])?")
_TORCH_DTYPE = re.compile(r"bool|(u?int|b?float|complex)[0-9]+(_e[0-9]m[0-9][a-z]*)?")
_ZONE_NAME = re.compile(r"[\w+-]{1,40}(/[\w+-]{1,40}){0,2}", re.ASCII)
_LIBRARIES = {"pandas": codec_pandas, "pyarrow": codec_arrow, "PIL.Image": codec_pillow}
"""Optional libraries. Each codec has `types`, `split` and `join`, which take the library."""


def supports(cls: type) -> bool:
    """Return whether some instances of a class can be encoded."""
    bases: list[type] = [str, tuple, Enum, tzinfo]
    if numpy := sys.modules.get("numpy"):
        bases += [numpy.ndarray, numpy.generic]
    if torch := sys.modules.get("torch"):
        bases += [torch.Tensor, torch.FloatTensor, torch.LongTensor]
    is_listed = cls in _TAGS or cls in _SPLITTERS or bool(_library_of(cls))
    return is_listed or dataclasses.is_dataclass(cls) or issubclass(cls, tuple(bases))


def _library_of(cls: type) -> str:
    for name, library in _LIBRARIES.items():
        if (module := sys.modules.get(name)) and issubclass(cls, library.types(module)):
            return name
    return ""


def encode(value: object) -> bytes:
    """Encode a value. Raises TypeError for an unsupported type, ValueError beyond the limits."""
    parts: list[bytes] = []

    def add(value: Any, depth: int) -> None:
        if depth > MAX_DEPTH or len(parts) >= 2 * MAX_VALUES:
            raise ValueError(f"it has more than {MAX_DEPTH} levels or {MAX_VALUES:,} items")
        if (cls := type(value)) in _SCALARS:
            data = _SCALARS[cls][0](value)
            parts.extend((_HEAD.pack(_TAGS[cls], len(data)), data))
            return
        if cls in _MAPPINGS:
            value = [item for pair in value.items() for item in pair]
        elif isinstance(value, tuple) and not hasattr(cls, "_fields"):  # such as torch.Size
            cls = tuple
        elif cls not in _TAGS or cls is object or (cls is deque and value.maxlen is not None):
            cls, value = object, _split(value)
        parts.extend((_HEAD.pack(_TAGS[cls], len(value)), b""))
        for item in value:
            add(item, depth + 1)

    add(value, 0)
    data, parts = b"".join(parts), []  # `add` is part of a cycle, which would keep the parts.
    return data


def _split_text(value: object) -> tuple[object, ...]:
    return ("text", type(value).__name__, str(value))


def _split_time(value: datetime | time) -> tuple[object, ...]:
    if value.tzinfo is None and not value.fold:
        return _split_text(value)
    zone = value.tzinfo
    is_standard = isinstance(zone, timezone) or getattr(zone, "key", None)
    if not is_standard and (offset := value.utcoffset()) is not None:
        zone = timezone(offset)  # pytz and dateutil have their own rules for ambiguous times.
    return ("zoned", value.replace(tzinfo=None, fold=0), zone, value.fold)


def _split_zone(zone: tzinfo) -> tuple[object, ...]:
    if name := getattr(zone, "key", None) or getattr(zone, "zone", None):  # zoneinfo or pytz
        return ("zone", name)
    if (offset := zone.utcoffset(None)) is None:
        raise TypeError(f"the time zone {zone} is not supported, but those of zoneinfo are")
    return ("offset", offset, zone.tzname(None) or "")


def _split_defaultdict(value: defaultdict[object, object]) -> tuple[object, ...]:
    factory = next((n for n, each in _FACTORIES.items() if each is value.default_factory), "")
    return ("defaultdict", factory, dict(value))


_SPLITTERS: dict[type, Callable[[Any], tuple[object, ...]]] = {
    **dict.fromkeys((complex, Decimal, UUID, PosixPath, date), _split_text),
    datetime: _split_time,
    time: _split_time,
    timedelta: lambda value: ("timedelta", value.days, value.seconds, value.microseconds),
    range: lambda value: ("range", value.start, value.stop, value.step),
    defaultdict: _split_defaultdict,
    deque: lambda value: ("deque", list(value), value.maxlen),
}


def _split(value: Any) -> tuple[object, ...]:
    """Return the kind of an object and its parts."""
    cls = type(value)
    name = (cls.__module__, cls.__qualname__)
    numpy, torch = sys.modules.get("numpy"), sys.modules.get("torch")
    if cls in _SPLITTERS:
        return _SPLITTERS[cls](value)
    if isinstance(value, tzinfo):
        return _split_zone(value)
    if isinstance(value, Enum):
        return ("enum", *name, value.value if isinstance(value, Flag) else value.name)
    if isinstance(value, tuple):
        return ("tuple", *name, tuple(value))
    if dataclasses.is_dataclass(cls):
        fields = {f.name: getattr(value, f.name) for f in dataclasses.fields(cls)}
        others = {k: v for k, v in getattr(value, "__dict__", {}).items() if _is_data(cls, k)}
        return ("class", *name, others | fields)
    is_numpy = numpy and (cls is numpy.ndarray or isinstance(value, numpy.generic))
    if is_numpy and _NUMPY_DTYPE.fullmatch(value.dtype.str):
        return ("numpy", value.dtype.str, value.shape, value.tobytes(), cls.__name__ == "ndarray")
    if is_numpy and value.dtype.str == "|O":  # such as the labels of a pandas column
        return ("objects", value.shape, list(value.flat))
    if torch and isinstance(value, torch.Tensor) and value.layout == torch.strided:
        dense = value.detach().cpu().resolve_conj().resolve_neg().contiguous()
        data = ctypes.string_at(dense.data_ptr(), dense.numel() * dense.element_size())
        return ("torch", str(dense.dtype).removeprefix("torch."), tuple(dense.shape), data)
    if isinstance(value, str):  # such as torch.__version__
        return ("text", "str", str.__str__(value))
    if library := _library_of(cls):
        return (library, *_LIBRARIES[library].split(sys.modules[library], value))
    raise TypeError(f"{'.'.join(name)}{f' of {value.dtype}' if is_numpy else ''} is not supported")


def decode(data: bytes, find_class: FindClass) -> Any:
    """Decode untrusted bytes. Invalid ones can raise any subclass of `Exception`."""
    at, remaining = 0, MAX_VALUES

    def read(depth: int) -> object:
        nonlocal at, remaining
        tag, count = _HEAD.unpack_from(data, at)
        cls, at = _TYPES[tag], at + _HEAD.size
        if cls in _SCALARS:
            at += count
            return _SCALARS[cls][1](data[at - count : at])
        remaining -= count + (10 if cls in (set, frozenset, deque) else 0)  # large when empty
        if remaining < 0 or depth > MAX_DEPTH:
            raise ValueError(f"it has more than {MAX_DEPTH} levels or {MAX_VALUES:,} items")
        items = [read(depth + 1) for _ in range(count)]
        keys = items if cls in (set, frozenset) else []
        if cls in _MAPPINGS:
            keys = items[::2]
        if len(keys) > _MAX_EQUAL_HASHES < max(Counter(map(hash, keys)).values()):
            raise ValueError("too many keys have the same hash")  # quadratic time (CWE-407)
        if cls in _MAPPINGS:
            pairs = dict(zip(keys, items[1::2], strict=True))
            return pairs if cls is dict else cls(pairs)
        return _join(items, find_class) if cls is object else cls(items)

    value = read(0)
    if at != len(data):
        raise ValueError("its length is wrong")
    return value


def _join(items: list[Any], find_class: FindClass) -> object:
    """Build the object that `_split` described."""
    match items:
        case [str(library), *parts] if library in _LIBRARIES:
            return _LIBRARIES[library].join(import_module(library), parts)
        case ["enum" | "tuple" | "class" as kind, str(module), str(name), content]:
            return _instance(kind, find_class(module, name), content)
        case ["numpy", str(dtype), tuple(shape), bytes(data), _] if _NUMPY_DTYPE.fullmatch(dtype):
            array = import_module("numpy").frombuffer(bytearray(data), dtype).reshape(shape)
            return array if items[-1] is True else array[()]
        case ["objects", tuple(shape), list(values)]:
            return import_module("numpy").fromiter(values, object, len(values)).reshape(shape)
        case ["torch", str(dtype), tuple(shape), bytes(data)] if _TORCH_DTYPE.fullmatch(dtype):
            torch = import_module("torch")
            if not data:  # `frombuffer` refuses an empty buffer.
                return torch.empty(0, dtype=vars(torch)[dtype]).reshape(shape)
            return torch.frombuffer(bytearray(data), dtype=vars(torch)[dtype]).reshape(shape)
    return _join_standard(items)


def _join_standard(items: list[Any]) -> object:
    """Build an object of the standard library."""
    match items:
        case ["text", str(name), str(text)]:
            return _FROM_TEXT[name](text)
        case ["timedelta" | "range" as kind, int(), int(), int()]:
            return (range if kind == "range" else timedelta)(*items[1:])
        case ["zoned", datetime() | time() as naive, zone, int(fold)]:
            return naive.replace(tzinfo=zone, fold=fold)
        case ["zone", str(name)] if _ZONE_NAME.fullmatch(name):
            return ZoneInfo(name)
        case ["offset", timedelta() as offset, str(name)]:
            unnamed = timezone(offset)
            return unnamed if name in ("", str(unnamed)) else timezone(offset, name)
        case ["defaultdict", str(factory), dict(pairs)]:
            return defaultdict(_FACTORIES.get(factory), pairs)
        case ["deque", list(values), int(maxlen)]:
            return deque(values, maxlen)
    raise ValueError("an object has an unknown kind or wrong parts")


def _is_data(cls: type, name: str) -> bool:
    """Return whether an attribute hides no method or property, and is no hook of a library."""
    is_hook = name.startswith("_") and name.endswith("_")  # such as `__array_interface__`
    return not is_hook and not hasattr(getattr(cls, name, None), "__get__")


def _instance(kind: str, cls: Any, content: Any) -> object:
    if kind == "enum" and issubclass(cls, Enum):
        is_flag = issubclass(cls, Flag) and type(content) is int
        return cls(content) if is_flag else cls.__members__[content]
    if kind == "tuple" and type(content) is tuple and len(content) == len(cls._fields):
        return tuple.__new__(cls, content)
    fields = {field.name for field in dataclasses.fields(cls)}
    is_complete = type(content) is dict and content.keys() >= fields
    if not is_complete or not all(_is_data(cls, name) for name in content.keys() - fields):
        raise ValueError(f"the value does not fit {cls.__qualname__}")
    value = object.__new__(cls)
    for name, item in content.items():  # `setattr` could run a property.
        if isinstance(slot := getattr(cls, name, None), MemberDescriptorType):
            slot.__set__(value, item)
        else:
            vars(value)[name] = item
    return value
