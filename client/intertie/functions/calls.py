"""Calls and batches on the client: what is sent, and what the answers mean to the caller."""

import contextvars
import pickle
import re
import reprlib
from collections.abc import Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from intertie.functions import codec
from intertie.functions.exceptions import WorkerError, decode_exception
from intertie.functions.protocol import Frame, frame
from intertie.functions.shipping import Shipment
from intertie.functions.sources import SourceSnapshot
from intertie.functions.streams import ItemBuffer, RemoteGenerator
from intertie.terminal import escape

PIPELINE_DEPTH = 16
"""The most unanswered batches of one worker. On a local network, more are no faster."""


@dataclass(slots=True, eq=False)
class CallGroup:
    """Calls that may share a batch, such as those of one `map`.

    `sizes` has how many unanswered calls each worker may have, in batches of up to `max_batch`.
    `context` has the caller's variables, by which a notebook assigns output to a cell. Nobody waits
    for the results of an abandoned group.
    """

    name: str
    definition: bytes = b""
    max_batch: int = 1
    sizes: dict[object, int] = field(default_factory=dict)
    context: contextvars.Context = field(default_factory=contextvars.copy_context)
    is_abandoned: bool = False

    def adapt(self, worker: object, calls: int, elapsed_s: float, target_s: float) -> None:
        """Allow a worker the calls that take about `target_s`, growing at most fourfold."""
        limit = min(PIPELINE_DEPTH * self.max_batch, max(self.sizes.get(worker, 1), 4 * calls))
        self.sizes[worker] = max(1, min(limit, int(calls * target_s / max(elapsed_s, 1e-6))))


@dataclass(slots=True, eq=False)
class QueuedCall:
    """One call. `index` is its position in a `map`, and `attempts` counts how often it was sent.

    `stream` is set for a generator that streams. Its answer goes there, instead of to `future`.
    """

    group: CallGroup
    data: bytes = b""
    args: Sequence[object] = ()
    index: int | None = None
    attempts: int = 0
    future: Future[Any] = field(default_factory=Future)
    may_stream: bool = False
    stream: ItemBuffer | None = None

    @property
    def is_abandoned(self) -> bool:
        """Whether nobody waits for the answer."""
        return self.stream.is_closed if self.stream else self.group.is_abandoned

    def may_retry(self, retries: int) -> bool:
        """Return whether the call may be sent again. A generator would repeat its items."""
        return self.attempts <= retries and not (self.stream and self.stream.received_bytes)

    def open_stream(self) -> ItemBuffer:
        """Return the buffer for a generator's items. Raises ValueError if none was allowed."""
        if not self.may_stream:
            raise ValueError("a call that cannot stream sent items")
        if self.stream is None:
            self.stream = ItemBuffer()
            self.stream.is_closed = self.group.is_abandoned
            self.future.set_result(self.stream)
        return self.stream

    def start(self) -> bool:
        """Count an attempt. Return False if the caller has cancelled the call."""
        self.attempts += 1
        is_running = self.attempts > 1 or self.future.running()  # A revoked call stays running.
        return is_running or self.future.set_running_or_notify_cancel()

    def fail(self, exc: Exception) -> None:
        """Give the caller an error. A `WorkerError` names the input in its message."""
        position = "" if self.index is None else f", input {self.index} of map()"
        name = f"{self.group.name}({', '.join(map(reprlib.repr, self.args))}){position}"
        if isinstance(exc, WorkerError):
            exc = WorkerError(f"{name}: {exc}")
        elif position:
            exc.add_note(f"Raised by {name}.")
        if self.stream:
            self.stream.put(exc)
        elif self.start():
            self.future.set_exception(exc)

    def resolve(self, kind: int, body: bytes, shipment: Shipment, results: str) -> None:
        """Give the caller the result or error in a worker's untrusted answer."""
        is_collected = kind in (Frame.ITEMS, Frame.ITEMS_RAISED)
        if is_collected or self.stream:
            buffer = self.stream or ItemBuffer()
            buffer.put(body if is_collected else frame(kind, body))
            buffer.put(b"")  # If the last frame is missing, the reader must not wait for it.
            if not self.stream:
                self.future.set_result(RemoteGenerator(buffer, partial(decode, shipment, results)))
        else:
            try:
                self.future.set_result(decode(shipment, results, kind, body))
            except Exception as exc:  # noqa: BLE001 - the caller gets it
                self.fail(exc.with_traceback(None))


def decode(shipment: Shipment, results: str, kind: int, body: bytes) -> object:
    """Return the value in an untrusted frame. Raises the function's exception, or WorkerError."""
    try:
        if kind in (Frame.PICKLE, Frame.ITEM) and results == "pickle":
            return pickle.loads(body)
        if kind in (Frame.VALUE, Frame.ITEM):
            return codec.decode(body, shipment.find_class)
        if kind != Frame.RAISED:
            raise ValueError('it is not in the safe format, and results="pickle" is not set')
        raised = decode_exception(body, shipment.find_error_class)
    except Exception as exc:  # noqa: BLE001 - invalid data can raise anything
        problem = f"The result cannot be read: {escape(str(exc)[:300])}."
        if isinstance(exc, ModuleNotFoundError):
            problem += " Install that package on this machine too."
        raise WorkerError(problem) from None
    if raised.__cause__:
        raised.__cause__.args = (shipment.with_source_lines(str(raised.__cause__)),)
    if isinstance(raised, ModuleNotFoundError) and re.search(r"'intertie[.']", str(raised)):
        raised.add_note(
            "Workers lack the SDK. If an argument is a spawned call, pass its result()."
        )
        raise raised
    if isinstance(raised, ImportError):
        raised.add_note("To install a package on workers, add it to requirements=[...].")
    if isinstance(raised, ImportError | FileNotFoundError):
        raised.add_note(
            "To send a local file, add it to include=[...]. files() lists what is sent."
        )
    raise raised


def encode_batch(
    sources: SourceSnapshot,
    definition: bytes,
    calls: Sequence[QueuedCall],
    sent: SourceSnapshot | None = None,
) -> bytes:
    """Return the frames of a batch, for a worker that has the files of `sent`.

    An empty `definition` keeps the worker's current one.
    """
    frames = []
    if sources is not sent:
        old = sent.files if sent else {}
        changes = dict.fromkeys(old.keys() - sources.files.keys())
        changes |= {name: file for name, file in sources.files.items() if file != old.get(name)}
        frames.append(frame(Frame.FILES, pickle.dumps((sources.import_path, changes))))
    frames += [frame(Frame.DEFINE, definition)] if definition else []
    return b"".join([*frames, *(frame(Frame.CALL, c.data) for c in calls), frame(Frame.RUN)])
