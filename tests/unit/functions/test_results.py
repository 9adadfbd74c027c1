"""Results and exceptions survive the trip, and a hostile region cannot abuse them."""

import enum
import json
import os
import pickle
import struct
import subprocess
import sys
import traceback
import tracemalloc
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple, cast
from uuid import UUID

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st
from PIL import Image

from intertie.errors import Reason, error
from intertie.functions import codec
from intertie.functions.calls import CallGroup, QueuedCall
from intertie.functions.exceptions import (
    RemoteError,
    WorkerError,
    decode_exception,
    encode_exception,
    inert_subclass,
)
from intertie.functions.protocol import Frame, frame, take_frames
from intertie.functions.shipping import Shipment
from intertie.functions.streams import ItemBuffer


@dataclass(frozen=True, slots=True)
class Box:
    content: object


@dataclass
class Trap:
    value: int

    def __post_init__(self) -> None:
        raise AssertionError("the client ran a constructor")


class Point(NamedTuple):
    x: int
    y: int


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class DisguisedExitError(Exception, SystemExit):
    pass


def receive(kind: int, body: bytes, results: str = "safe") -> Any:
    shipment, call = Shipment(), QueuedCall(CallGroup("f"), args=(1,))
    for cls in (Box, Trap, Point, Access, DisguisedExitError):
        shipment.record(cls, by_value=True)
    call.start()
    call.resolve(kind, body, shipment, results)
    return call.future.exception() or call.future.result()


def forged(*parts: object) -> bytes:
    """Encode an object with arbitrary parts."""
    return codec.encode(range(1))[:1] + codec.encode(parts)[1:]


@pytest.mark.parametrize(
    "value",
    [
        *(None, True, False, -(2**200), 0.1, 1 - 2j, "\ud800é", b"\0", bytearray(b"a")),
        *([], (1, [2]), {1}, frozenset({(1,)}), {(1, 2): {"a": None}}, range(1, 9, 2), deque([1])),
        *(OrderedDict(a=1), Counter("aab"), Decimal("1.10"), UUID(int=5), Path("/a")),
        *(datetime(2030, 1, 2, tzinfo=UTC), date(2030, 1, 2), time(1, 2), timedelta(-1, 2, 3)),
        *(Box(Box([Point(1, 2)])), Point(1, 2), Access.READ | Access.WRITE),
        *(np.float32(1.5), np.float64(2), np.bool_(True), np.str_("a")),
    ],
    ids=ascii,
)
def test_a_value_keeps_its_type(value: object) -> None:
    result = receive(Frame.VALUE, codec.encode(value))
    assert (type(result), result) == (type(value), value)


@pytest.mark.parametrize(
    "array",
    [
        np.arange(6.0).reshape(2, 3).T,
        np.empty((0, 3)),
        np.array(1),
        np.array(["2030"], "M8[D]"),
        np.array([["a", None], [[1], 2]], object).T,
    ],
)
def test_an_array_keeps_its_shape_and_is_writable(array: Any) -> None:
    result = receive(Frame.VALUE, codec.encode(array))
    np.testing.assert_array_equal(result, array, strict=True)
    assert result.flags.writeable


def test_unsupported_and_circular_values_are_refused() -> None:
    circular: list[object] = []
    circular.append(circular)
    for value, text in [
        (object(), "object"),
        (np.zeros(1, "i4,i4"), "ndarray"),
        (circular, "levels"),
    ]:
        with pytest.raises((TypeError, ValueError), match=text):
            codec.encode(value)


def test_tables_and_images_are_returned() -> None:
    values = [pa.table({"a": pa.array(["x"]).dictionary_encode()}), Image.new("P", (3, 2), "red")]
    assert receive(Frame.VALUE, codec.encode(values)) == values


def arrow_stream(column: object, **options: object) -> bytes:
    table = pa.table({"a": column})
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema, options=pa.ipc.IpcWriteOptions(**options)) as writer:
        writer.write(table)
    return bytes(sink.getvalue())


def test_a_generator_cannot_fill_the_callers_memory_or_end_in_silence() -> None:
    buffer = ItemBuffer()
    buffer.put_item(bytes(16 << 20))
    with pytest.raises(ValueError, match="more than it may"):
        buffer.put_item(b"")
    with pytest.raises(WorkerError, match="incomplete"):
        list(receive(Frame.ITEMS, frame(Frame.ITEM, codec.encode(1))))


_BAD_OFFSETS = arrow_stream(["abc", "de"]).replace(
    struct.pack("<3i", 0, 3, 5), struct.pack("<3i", 0, 1 << 30, 5)
)
_LIST_OF_ONE = codec.encode([0])[:5]
HOSTILE = {
    "deep": _LIST_OF_ONE * 100_000 + codec.encode(0),
    "long": _LIST_OF_ONE[:1] + struct.pack(">I", 2**32 - 1),
    "cut": codec.encode("text")[:-1],
    "collisions": codec.encode(set())[:1]
    + codec.encode([n * sys.hash_info.modulus for n in range(5_000)])[1:],
    "function": forged("class", "os", "system", {}),
    "library class": forged("class", "_pytest.fixtures", "FixtureLookupError", {}),
    "unimported": forged("enum", "this", "s", "x"),
    "wrong fields": forged("class", Box.__module__, "Box", {"__class__": 1}),
    "object array": forged("numpy", "|O8", (1,), b"A" * 8, True),
    "huge array": forged("numpy", "<f8", (10**12,), b"", True),
    "hook": forged("class", Trap.__module__, "Trap", {"value": 1, "__array_interface__": {}}),
    "zone file": forged("zone", "../../../etc/localtime"),
    "huge image": forged("PIL.Image", "RGB", (10**6, 10**6), b"", ("", b""), {}, None),
    "arrow offsets": forged("pyarrow", "Table", _BAD_OFFSETS),
    "arrow compression": forged("pyarrow", "Table", arrow_stream([0], compression="zstd")),
    "arrow extension": forged("pyarrow", "Table", arrow_stream(pa.array([bytes(16)], pa.uuid()))),
    "torch function": forged("torch", "load", (), b""),
}


@pytest.mark.parametrize("name", HOSTILE)
def test_a_hostile_result_is_an_error(name: str) -> None:
    result = receive(Frame.VALUE, HOSTILE[name])
    assert isinstance(result, WorkerError)
    assert "f(1): The result cannot be read" in str(result)
    assert "this" not in sys.modules


def test_no_constructor_runs() -> None:
    assert receive(Frame.VALUE, forged("class", Trap.__module__, "Trap", {"value": 1})).value == 1


def test_a_pickle_needs_the_opt_in(tmp_path: Path) -> None:
    class Exploit:
        def __reduce__(self) -> tuple[object, ...]:
            return os.mkdir, (str(tmp_path / "ran"),)

    for kind in (Frame.PICKLE, Frame.VALUE, Frame.RAISED):
        assert isinstance(receive(kind, pickle.dumps(Exploit())), WorkerError)
    for kind in (Frame.ITEM, Frame.PICKLE):
        with pytest.raises(WorkerError):
            next(receive(Frame.ITEMS, frame(kind, pickle.dumps(Exploit()))))
    assert not (tmp_path / "ran").exists()
    receive(Frame.PICKLE, pickle.dumps(Exploit()), "pickle")
    assert (tmp_path / "ran").exists()


@given(st.integers(0, 400), st.binary(min_size=1, max_size=4))
def test_a_damaged_exception_is_still_an_ordinary_exception(at: int, damage: bytes) -> None:
    data = encode_exception(KeyError("a", Box(1)))
    assert isinstance(receive(Frame.RAISED, data[:at] + damage + data[at + 1 :]), Exception)


@pytest.mark.parametrize(
    ("kind", "size"), [(Frame.VALUE, 2**32 - 1), (Frame.STDOUT, 2 << 20), (Frame.RAISED, 17 << 20)]
)
def test_a_huge_frame_is_refused_before_it_arrives(kind: int, size: int) -> None:
    with pytest.raises(ValueError, match="a frame has"):
        take_frames(bytearray(struct.pack(">BI", kind, size)))


def test_surplus_frames_are_not_read() -> None:
    assert len(take_frames(bytearray(5_000), 2)) == 2


@pytest.mark.parametrize(
    ("name", "args"),
    [
        ("UnicodeDecodeError", ("utf-8", b"a", -(2**40), 1 - 2**40, "reads out of bounds")),
        ("UnicodeDecodeError", ("utf-8", b"a", np.int64(-(2**40)), 1 - 2**40, "as above")),
        ("ExceptionGroup", ("fills the memory", range(10**7))),
    ],
)
def test_hostile_arguments_do_not_reach_a_built_in_exception(name: str, args: object) -> None:
    body = codec.encode(([("builtins", name)], "message", "", codec.encode((args, {}))))
    tracemalloc.start()
    try:
        exc, peak_bytes = receive(Frame.RAISED, body), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (type(exc), str(exc)) == (RemoteError, f"{name}: message")
    assert peak_bytes < 10 << 20


def test_a_huge_exception_is_shortened() -> None:
    [answer] = take_frames(bytearray(frame(Frame.RAISED, encode_exception(KeyError("x" * 10**7)))))
    exc = receive(*answer)
    assert type(exc) is KeyError
    assert "characters omitted" in str(exc)


def test_an_exception_group_keeps_its_members() -> None:
    group = ExceptionGroup("outer", [KeyError(1), ExceptionGroup("inner", [ValueError("a")])])
    assert repr(receive(Frame.RAISED, encode_exception(group))) == repr(group)


def test_built_in_exceptions_keep_their_type_and_arguments() -> None:
    missing = receive(Frame.RAISED, encode_exception(FileNotFoundError(2, "gone", "a.txt")))
    assert (type(missing), missing.errno, missing.filename) == (FileNotFoundError, 2, "a.txt")
    unknown = receive(Frame.RAISED, encode_exception(ValueError(HTTPStatus.GONE)))
    assert (type(unknown), str(unknown)) == (ValueError, "410")
    library = receive(Frame.RAISED, encode_exception(np.linalg.LinAlgError("bad")))
    assert (type(library), str(library)) == (ValueError, "LinAlgError: bad")


def test_errors_of_commands_and_json_keep_their_type() -> None:
    for exc in (subprocess.CalledProcessError(3, ["a"], b"b"), json.JSONDecodeError("a", "{", 0)):
        result = receive(Frame.RAISED, encode_exception(exc))
        assert (type(result), str(result), vars(result)) == (type(exc), str(exc), vars(exc))
    huge: Any = Decimal("1e4000")
    assert (
        type(receive(Frame.RAISED, encode_exception(subprocess.CalledProcessError(huge, "a"))))
        is RemoteError
    )
    incomplete = encode_exception(subprocess.CalledProcessError(3, ["a"], cast("bytes", object())))
    assert "exit status 3" in str(receive(Frame.RAISED, incomplete))


def test_a_defaultdict_keeps_only_a_built_in_factory() -> None:
    factories: list[tuple[Any, Any]] = [(list, list), (lambda: [1], None)]
    for sent, received in factories:
        result = receive(Frame.VALUE, codec.encode(defaultdict(sent, a=[2])))
        assert (result, result.default_factory) == ({"a": [2]}, received)


@pytest.mark.parametrize(
    "exc",
    [SystemExit(0), KeyboardInterrupt(), GeneratorExit(), StopIteration(), DisguisedExitError()],
)
def test_an_exception_cannot_end_the_callers_program_or_loop(exc: BaseException) -> None:
    assert type(receive(Frame.RAISED, encode_exception(exc))) is RemoteError


def test_an_exception_cannot_write_escape_sequences() -> None:
    evil = "\x1b]52;c;evil\x07"
    for exc in (
        ValueError(evil),
        ValueError(Path(evil)),
        SyntaxError(evil, (evil, 1, 1, evil)),
        OSError(1, evil, evil),
    ):
        exc.add_note(evil)
        with suppress(Exception):
            raise exc
        shown = "".join(traceback.format_exception(receive(Frame.RAISED, encode_exception(exc))))
        assert "evil" in shown
        assert "\x1b" not in shown


def test_an_error_of_a_gateway_cannot_write_escape_sequences() -> None:
    assert str(error(Reason.WRONG_STATE, "\x1b[2J", remedy="\x07")) == r"\x1b[2J \x07"


def test_a_forged_exception_of_a_library_runs_none_of_its_code() -> None:
    called: list[str] = []
    methods = {
        name: lambda *_, name=name: called.append(name)
        for name in ("__new__", "__init__", "__setattr__", "__str__", "__del__")
    }
    library_error = type("LibraryError", (Exception,), methods)
    details = codec.encode((("argument",), {"status": 404, "add_note": "replaced"}))
    data = codec.encode(([("library", "LibraryError")], "message", "trace", details))

    raised = decode_exception(data, lambda _module, _name: inert_subclass(library_error))

    assert isinstance(raised, library_error)
    assert (str(raised), vars(raised)["status"]) == ("message", 404)
    assert "add_note" not in vars(raised)
    del raised
    assert called == []
