"""Raw gRPC calls, derived from the protocol's descriptors.

A call is a valid request with one hostile field appended on the wire, where protobuf merges it into
the request. No client library checks it first.
"""

import asyncio
import importlib
import pkgutil
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from random import Random
from typing import Any, NamedTuple

import grpc.aio
from google.protobuf.message import DecodeError

import intertie.api
from devcluster.layout import REGION
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1 import task_spec_pb2
from intertie.base.clock import SystemIds
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.identity.spiffe import Role
from intertie.model.gateway import Scope
from intertie.model.spec import PayloadRef, Placement, RunSpec, TaskSpec
from intertie.model.validate.limits import MAX_SPEC_BYTES
from intertie.sdk.client import Client
from intertie.transport.channels import Channels
from intertie.transport.client import clock_metadata
from intertie.transport.gateways import Target
from intertie.transport.rpc_errors import error_from_rpc
from intertie.wire.canonical import encode_spec
from intertie.wire.tasks import spec_from_pb, spec_to_pb
from serverlib.rpc.methods import GATEWAY_RULES, METHODS
from tests.support.cluster import SMALL
from tests.support.hostile import shapes
from tests.support.hostile.shapes import MAX_MESSAGE_BYTES, Text

_SPEC = task_spec_pb2.TaskSpec.DESCRIPTOR
_SPEC_METHODS = ("CreateTask", "BatchCreateTasks", "PlanTask", "CheckResidency", "StorePayload")
_DOWNLOADS = frozenset({"uri", "image", "python"})
"""A task with one of these fields would contact a server, so it must not run."""
_MAX_NUMBERED = 20_000
_MAX_CONVERTED = 200_000
_IDS = SystemIds()


class Call(NamedTuple):
    """A call in which the field at `path` is `text` or `number`.

    The innermost list on the path gets `count` entries, or as many as fit. If `in_spec` is set,
    the path starts at the request's spec, of which a batch has `copies`.
    """

    method: str
    at_gateway: bool
    in_spec: bool
    path: str
    text: Text
    number: int
    count: int  # type: ignore[assignment]  # hides tuple.count
    is_numbered: bool
    is_canonical: bool
    copies: int
    may_run: bool


@cache
def _methods() -> dict[str, Any]:
    """Return the descriptor of each method of the authorization table."""
    for module in pkgutil.walk_packages(intertie.api.__path__, "intertie.api."):
        if module.name.endswith("_pb2"):
            importlib.import_module(module.name)
    find = pb.DESCRIPTOR.pool.FindMethodByName
    return {m: find(m[1:].replace("/", ".")) for m in METHODS if m.startswith("/intertie.")}


def _paths(message: Any, parents: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """Yield the way to each field of a message, but not into a spec."""
    for field in message.fields:
        yield (*parents, field)
        if field.message_type not in (None, _SPEC) and field not in parents:
            yield from _paths(field.message_type, (*parents, field))


@cache
def _fields(message: Any) -> dict[str, tuple[Any, ...]]:
    return {".".join(field.name for field in path): path for path in _paths(message)}


def _weight(field: Any) -> int:
    """Prefer texts, and among them those with a structure that servers parse."""
    if field.name in ("path", "uri", "filter", "requires"):
        return 32
    return 8 if field.type == field.TYPE_STRING else 1


def calls(seed: int) -> Iterator[Call]:
    """Yield calls. Most are of methods that a project may call, and two thirds carry a spec."""
    random = Random(seed)
    texts = shapes.Texts(random)
    while True:
        yield _call(random, texts)


def join_calls(seed: int) -> Iterator[Call]:
    """Yield calls of the federation's methods that need no certificate."""
    random = Random(seed)
    texts = shapes.Texts(random)
    methods = [m for m in _methods() if Role.ANONYMOUS in METHODS[m] and ".federation." in m]
    while True:
        yield _call_of(random.choice(methods), random, texts, in_spec=False)


def _call(random: Random, texts: shapes.Texts) -> Call:
    methods = _methods()
    with_spec = [m for m in methods if methods[m].name in _SPEC_METHODS]
    allowed = [m for m in methods if Role.PROJECT in METHODS[m] or m in GATEWAY_RULES]
    (group,) = random.choices((with_spec, allowed, list(methods)), (14, 6, 1))
    return _call_of(random.choice(group), random, texts, in_spec=group is with_spec)


def _call_of(method: str, random: Random, texts: shapes.Texts, *, in_spec: bool) -> Call:
    fields = _fields(_SPEC if in_spec else _methods()[method].input_type)
    weights = [_weight(path[-1]) for path in fields.values()]
    path = random.choices(list(fields), weights)[0] if fields else ""
    alphabets = [shapes.PATH_TOKENS, shapes.GLOB_TOKENS, shapes.TEXT_TOKENS]
    tokens = random.choice(alphabets[:2] if path.endswith("path") else alphabets)
    length = random.choice(shapes.SIZES)
    # Most inputs must fit into a spec, or the check of its size is all that they reach.
    max_bytes = random.choice((MAX_SPEC_BYTES, MAX_SPEC_BYTES, MAX_MESSAGE_BYTES))
    count = random.choice([n for n in shapes.SIZES if n == 1 or n * length < max_bytes])
    return Call(
        method=method,
        at_gateway=method in GATEWAY_RULES and (in_spec or random.random() < 0.5),
        in_spec=in_spec,
        path=path,
        text=texts.next(tokens, length, shapes.PREFIXES),
        number=random.choice(shapes.NUMBERS),
        count=count,
        is_numbered=random.random() < 0.5,
        is_canonical=random.random() < 0.5,
        copies=random.choices((1, 20, 1_000), (10, 10, 1))[0],
        may_run=random.random() < 0.1,
    )


def _varint(number: int) -> bytes:
    number, encoded = number % 2**64, bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes((*encoded, number))


def _wrapped(fields: Sequence[Any], data: bytes) -> bytes:
    """Encode data as the value of the last field, inside the fields before it."""
    for field in reversed(fields):
        data = _varint(field.number << 3 | 2) + _varint(len(data)) + data
    return data


def _hostile_field(call: Call, message: Any, max_entries: int = MAX_MESSAGE_BYTES) -> bytes:
    if not call.path:
        return b""
    path, text = _fields(message)[call.path], str(call.text)
    leaf, lists = path[-1], [i for i, field in enumerate(path) if field.is_repeated]
    split = lists[-1] if lists else 0

    def entry(mark: str) -> bytes:
        if leaf.type == leaf.TYPE_MESSAGE:
            return _wrapped(path[split:], b"")
        if leaf.type in (leaf.TYPE_STRING, leaf.TYPE_BYTES):
            return _wrapped(path[split:], (text + mark).encode())
        return _wrapped(path[split:-1], _varint(leaf.number << 3) + _varint(call.number))

    first = entry("")
    fitting = max(1, (MAX_MESSAGE_BYTES - 1_000) // len(first))
    count = min(call.count, max_entries, fitting) if lists else 1
    if call.is_numbered and 1 < count <= _MAX_NUMBERED:
        return _wrapped(path[:split], b"".join(entry(str(i)) for i in range(count)))
    return _wrapped(path[:split], first * count)


def _spec(call: Call) -> bytes:
    """Return the hostile spec as a request's `spec` or `canonical_spec` field would hold it."""
    spec = TaskSpec(run=RunSpec(command=("true",)), resources=SMALL)
    if call.at_gateway:
        spec = changed(spec, payload=PayloadRef(salt="0" * 32))
    if _DOWNLOADS.intersection(call.path.split(".")):
        spec = changed(spec, placement=Placement(only=("nowhere",)))
    elif not call.may_run:
        spec = changed(spec, resources=changed(SMALL, cpu=1_000_000))
    data = spec_to_pb(spec).SerializeToString()
    if not _is_canonical(call):
        return data + _hostile_field(call, _SPEC)
    data += _hostile_field(call, _SPEC, _MAX_CONVERTED)
    with suppress(IntertieError, DecodeError):
        return encode_spec(spec_from_pb(task_spec_pb2.TaskSpec.FromString(data)))
    return data


def _is_canonical(call: Call) -> bool:
    return call.is_canonical and "Create" in call.method


def encode(call: Call, project: str, task: str) -> bytes:
    """Return the request of a call. `task` is the full name of one of the project's tasks."""
    message = _methods()[call.method].input_type
    parent = f"projects/{project}"
    valid = {
        "parent": task if call.method.endswith(("Events", "Runs", "Outputs")) else parent,
        "name": task if "TaskService" in call.method else parent,
        "request_id": _IDS.uuid7(),
    }
    named = message.fields_by_name
    data = b"".join(_wrapped([named[n]], v.encode()) for n, v in valid.items() if n in named)
    if not call.in_spec:
        if "spec" in named:
            data += _wrapped([named["spec"]], _spec(call._replace(path="", is_canonical=False)))
        return data + _hostile_field(call, message)
    spec, field = _spec(call), "canonical_spec" if _is_canonical(call) else "spec"
    if "serialized_spec" in named:
        field = "serialized_spec"
    if "requests" not in named:
        return data + _wrapped([named[field]], spec)
    item = pb.BatchCreateTasksItem.DESCRIPTOR.fields_by_name
    copies = min(call.copies, max(1, MAX_MESSAGE_BYTES // (len(spec) + 100)))
    ids = (_wrapped([item["request_id"]], _IDS.uuid7().encode()) for _ in range(copies))
    items = (_wrapped([named["requests"]], id_ + _wrapped([item[field]], spec)) for id_ in ids)
    return data + b"".join(items)


def _raw(channel: grpc.aio.Channel) -> grpc.aio.Channel:
    return channel


class Caller:
    """Sends calls as a project's user. `task` is one of its tasks that has run."""

    def __init__(self, client: Client, task: str) -> None:
        self._client = client
        self._task = task
        self._channels = Channels(client.connection.identity, client.connection.clock)

    async def send(self, call: Call, timeout_s: float) -> str:
        """Return OK or the reason of the error. A rate-limited call is sent again."""
        data = encode(call, self._client.project, self._task)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        while True:
            try:
                await self._send(call, data, timeout_s)
            except IntertieError as exc:
                if exc.retry_after_ms is None or loop.time() > deadline:
                    return exc.reason.value
                await asyncio.sleep(min(exc.retry_after_ms / 1000, 1))
            else:
                return "OK"

    async def close(self) -> None:
        """Close the channels, but not the client."""
        await self._channels.close()

    async def _send(self, call: Call, data: bytes, timeout_s: float) -> None:
        connection = self._client.connection
        channel: Any
        metadata: Any = clock_metadata(connection.clock)
        if call.at_gateway:
            scope = min(GATEWAY_RULES[call.method].scopes, key=list(Scope).index)
            of_project = scope in (Scope.UPLOAD, Scope.SECRETS)
            name = f"projects/{self._client.project}" if of_project else self._task
            channel, metadata = await connection.gateways.open(Target(REGION, scope, name), _raw)
        else:
            endpoint = connection.endpoint
            channel = self._channels.stub(endpoint.target, endpoint.server_name, _raw)
        await send_bytes(channel, call.method, data, timeout_s, metadata)


async def send_bytes(
    channel: Any, method: str, data: bytes, timeout_s: float, metadata: Any = ()
) -> None:
    """Send a request, and wait for the first response. Raises IntertieError."""
    # On the wire, a call of any kind is a stream. A watch may stay silent.
    stream = channel.unary_stream(method)(
        data, timeout=1 if "Watch" in method else timeout_s, metadata=metadata
    )
    try:
        await stream.read()
    except grpc.aio.AioRpcError as failure:
        raise error_from_rpc(failure) from None
    finally:
        stream.cancel()
