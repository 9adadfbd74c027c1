"""Write Arrow data as an IPC stream, and read such a stream from an untrusted source.

Format: https://arrow.apache.org/docs/format/Columnar.html, and `Message.fbs` in Arrow's sources.
"""

import struct
from typing import Any

_KINDS = ("Table", "RecordBatch", "ChunkedArray", "Array")
_MESSAGE_HEADER = 2
_DICTIONARY_DATA = 1
_BATCH_COMPRESSION = 3
"""Positions of fields in the tables of `Message.fbs`."""


def types(pa: Any) -> tuple[type, ...]:
    """Return the classes that `split` accepts."""
    return tuple(getattr(pa, kind) for kind in _KINDS)


def split(pa: Any, value: Any) -> tuple[object, ...]:
    """Return the kind of a value and its stream. Raises TypeError."""
    kind = next(kind for kind in _KINDS if isinstance(value, getattr(pa, kind)))
    if kind == "Array":
        value = pa.record_batch([value], names=[""])
    elif kind == "ChunkedArray":
        value = pa.table([value], names=[""])
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, value.schema) as writer:
        writer.write(value)
    data = sink.getvalue().to_pybytes()
    _check_messages(pa, data)
    return (kind, data)


def join(pa: Any, parts: list[Any]) -> object:
    """Build the value that `split` described."""
    kind, data = parts
    if kind not in _KINDS or type(data) is not bytes:  # A string would name a local file.
        raise ValueError("an Arrow object has wrong parts")
    _check_messages(pa, data)
    reader = pa.ipc.open_stream(data)
    value = reader.read_next_batch() if kind in ("RecordBatch", "Array") else reader.read_all()
    value.validate(full=True)  # The reader does not check that offsets stay inside of buffers.
    return value.column(0) if kind.endswith("Array") else value


def _check_messages(pa: Any, data: bytes) -> None:
    """Refuse what is unsafe to read, before pyarrow interprets the schema."""
    for message in pa.ipc.MessageReader.open_stream(data):
        metadata = message.metadata.to_pybytes()
        # Any library can register an extension type, and some unpickle it (CVE-2023-47248).
        if b"ARROW:extension:name" in metadata:
            raise TypeError("Arrow extension types are not supported, but their storage types are")
        if message.type == "schema":
            continue
        batch = _child(metadata, struct.unpack_from("<I", metadata)[0], _MESSAGE_HEADER)
        if message.type == "dictionary":
            batch = _child(metadata, batch, _DICTIONARY_DATA)
        if _child(metadata, batch, _BATCH_COMPRESSION) or b"experimental_compression" in metadata:
            raise ValueError("Arrow data is compressed, so its size has no limit")


def _child(buffer: bytes, table: int, field: int) -> int:
    """Return the position of the table in a field of a FlatBuffers table, or 0 if it is absent."""
    vtable = table - struct.unpack_from("<i", buffer, table)[0]
    entry = 4 + 2 * field
    if entry >= struct.unpack_from("<H", buffer, vtable)[0]:
        return 0
    if not (offset := struct.unpack_from("<H", buffer, vtable + entry)[0]):
        return 0
    return int(table + offset + struct.unpack_from("<I", buffer, table + offset)[0])
