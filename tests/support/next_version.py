"""An invented next version of the protocol.

Every message has a new field `next_note`, every enum the new value `NEXT_VALUE`, and every oneof
named `message` the new member `next_message`.
"""

import importlib
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import Any, TypeVar

import pytest
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.message import Message

import intertie.api
from intertie.sdk.connection import Connection

NEXT_FIELD = 1_999
NEXT_VALUE = 999

P = TypeVar("P", bound=Message)
Edit = Callable[[Any], object]

_STRICT_PARTS = {"TaskSpec", "StartRun", "UsageSample", "PolicyUpdate", "BanList", "GrantRenewal"}
_STRICT_PARTS |= {"ServiceRoute", "Residency", "Lending", "ProjectTrust"}


@cache
def api_files() -> list[Any]:
    """Return the descriptors of the files of this version's API."""
    root = Path(intertie.api.__path__[0])
    paths = (path.relative_to(root).with_suffix("") for path in sorted(root.rglob("*_pb2.py")))
    names = (".".join(path.parts) for path in paths if path.parts[0] != "etcd")
    return [importlib.import_module(f"intertie.api.{name}").DESCRIPTOR for name in names]


@cache
def _pool() -> Any:
    pool, added = descriptor_pool.DescriptorPool(), set[str]()

    def add(file: Any) -> None:
        if file.name in added:
            return
        added.add(file.name)
        for dependency in file.dependencies:
            add(dependency)
        proto = FileDescriptorProto.FromString(file.serialized_pb)
        if file.package.startswith("intertie."):
            _extend(proto)
        pool.Add(proto)  # the type stubs lack its types

    for file in api_files():
        add(file)
    return pool


def _extend(file: FileDescriptorProto) -> None:
    text = FieldDescriptorProto.TYPE_STRING
    for enum in file.enum_type:
        enum.value.add(name=f"{enum.name.upper()}_NEXT", number=NEXT_VALUE)
    for message in file.message_type:
        if [oneof.name for oneof in message.oneof_decl[:1]] == ["message"]:
            message.field.add(name="next_message", number=NEXT_FIELD - 1, type=text, oneof_index=0)
        message.field.add(name="next_note", number=NEXT_FIELD, type=text)


def from_next(message: P, *edits: Edit) -> P:
    """Return a message as this version receives it, after the next version has changed it."""
    descriptor = _pool().FindMessageTypeByName(message.DESCRIPTOR.full_name)
    newer = message_factory.GetMessageClass(descriptor).FromString(message.SerializeToString())
    for edit in edits:
        edit(newer)
    return type(message).FromString(newer.SerializeToString())


def add_field(message: Any) -> None:
    """Set the new field of a message of the next version."""
    message.next_note = "new"


def parts(message: Any, name: str) -> Iterator[Any]:
    """Yield the messages of one type in a message, at any depth."""
    if message.DESCRIPTOR.name == name:
        yield message
    for part in _children(message):
        yield from parts(part, name)


def add_information(message: Any) -> None:
    """Add a new field, condition and step wherever a reader must skip them."""
    name = message.DESCRIPTOR.name
    if name in _STRICT_PARTS or not hasattr(message, "next_note"):
        return
    add_field(message)
    for part in _children(message):
        add_information(part)
    if hasattr(message, "conditions") and hasattr(message, "progress"):
        message.conditions.add(kind=NEXT_VALUE)
        message.progress.step = NEXT_VALUE


def _children(message: Any) -> Iterator[Any]:
    for field, value in message.ListFields():
        if field.message_type is not None and not field.message_type.GetOptions().map_entry:
            yield from value if field.is_repeated else [value]


class NextPeer:
    """Makes a fake peer send as the next version: with new information, and after `edits`.

    Args:
        converter: The function with which the fake converts its messages, by its full name.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch, converter: str) -> None:
        self.edits: list[Edit] = []
        module, _, name = converter.rpartition(".")
        to_pb = getattr(importlib.import_module(module), name)

        def convert(value: object) -> Message:
            envelope: Message = value if isinstance(value, Message) else to_pb(value)
            return from_next(envelope, add_information, *self.edits)

        monkeypatch.setattr(converter, convert)

    def change(self, name: str, edit: Edit) -> None:
        """From now on, change every message of this type."""
        self.edits.append(lambda envelope: [edit(part) for part in parts(envelope, name)])


def new_kind(envelope: Callable[[], Message]) -> Any:
    """Return an envelope with the new member. The fake of a `NextPeer` can send it."""
    return from_next(envelope(), lambda message: setattr(message, "next_message", "new"))


def receive_from_next(monkeypatch: pytest.MonkeyPatch, name: str, edit: Edit) -> None:
    """Make the SDK receive unary responses of the next version, which changes one type in them."""
    unary = Connection.unary

    async def changed_unary(*arguments: Any, **options: Any) -> Message:
        response: Message = await unary(*arguments, **options)
        return from_next(response, lambda message: [edit(part) for part in parts(message, name)])

    monkeypatch.setattr(Connection, "unary", changed_unary)
