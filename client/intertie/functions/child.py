"""The child process of a worker, which runs the user's code."""

import asyncio
import faulthandler
import importlib
import inspect
import pickle
import socket
import sys
import traceback
from collections.abc import AsyncGenerator, Generator, Iterator
from contextlib import aclosing, closing, suppress
from io import TextIOWrapper
from pathlib import Path
from select import select
from typing import Any, NoReturn, cast

import cloudpickle

from intertie.functions import codec
from intertie.functions.exceptions import encode_exception
from intertie.functions.protocol import MAX_EXCEPTION_BYTES, MAX_VALUE_BYTES, Frame, frame
from intertie.functions.script import ScriptModule

_MAX_COLLECTED_BYTES = MAX_VALUE_BYTES - MAX_EXCEPTION_BYTES


class CallRunner:
    """Answers each call as soon as it ends, so that a crash loses no other.

    The parent sends pickles: a batch, or None to close the current generator.
    """

    def __init__(self, parent: socket.socket, scratch: Path, settings: dict[str, Any]) -> None:
        self._parent = parent
        self._settings = settings
        self._script = ScriptModule(scratch)
        self._stdout = cast("TextIOWrapper", sys.stdout)
        self._asyncio = asyncio.Runner()
        self._definition = b""
        self._target: Any = None

    def run(self) -> NoReturn:
        """Make calls until the parent closes the socket."""
        faulthandler.enable()
        # Whole lines, so that the prints of several workers do not mix within a line.
        self._stdout.reconfigure(line_buffering=True, write_through=False)
        self._parent.set_inheritable(False)
        sys.modules["__main__"] = self._script
        sys.path.insert(1, str(Path.cwd()))
        stream = self._parent.makefile("rb")
        definition = b""
        while stream.peek(1):
            if (batch := pickle.load(stream)) is None:
                continue
            import_path, new_definition, calls = batch
            definition = new_definition or definition
            if import_path is not None:  # There are new files.
                sys.path[1:1] = [entry for entry in import_path if entry not in sys.path]
                importlib.invalidate_caches()
            calls.reverse()
            while calls:
                self._send(self._call(definition, calls.pop()))
        sys.exit()

    def _call(self, definition: bytes, call: bytes) -> bytes:
        try:
            if definition != self._definition:
                self._definition = b""
                self._target = None  # Two models may not fit into memory.
                target, init = self._script("definition", definition)
                self._target = target(*init[0], **init[1]) if init else target
                self._definition = definition
            method, args, kwargs, may_stream = self._script("call", call)
            del call
            result = (getattr(self._target, method) if method else self._target)(*args, **kwargs)
            if inspect.iscoroutine(result):
                result = self._asyncio.run(result)
            if inspect.isasyncgen(result):
                result = self._iterate_async(result)
            # Other iterators, such as files, are more than their items.
            if isinstance(result, Iterator) and type(result).__module__ in (
                "builtins",
                "itertools",
            ):
                is_streamed = may_stream and "socket" in self._settings
                with closing(self._frames(result)) as frames:
                    return self._stream(frames) if is_streamed else self._collect(frames)
            return self._result(result)
        except BaseException as exc:  # noqa: BLE001 - the caller gets every error
            return self._error(exc)

    def _iterate_async(self, items: AsyncGenerator[object, Any]) -> Iterator[object]:
        """Run a generator in one task, which its timeouts and task groups depend on."""
        loop = self._asyncio.get_loop()
        ready: list[object] = []
        resume = asyncio.Event()

        async def produce() -> None:
            async with aclosing(items):
                async for item in items:
                    ready.append(item)
                    loop.stop()
                    await resume.wait()
                    resume.clear()

        task = loop.create_task(produce())
        task.add_done_callback(lambda _: loop.stop())
        try:
            loop.run_forever()
            while ready:
                yield ready.pop()
                resume.set()
                loop.run_forever()
            task.result()
        finally:
            if task.cancel():
                loop.run_forever()

    def _frames(self, items: Iterator[object]) -> Generator[bytes, None, None]:
        """Yield a frame for each item, and then one for the returned value."""
        try:
            while True:
                yield frame(Frame.ITEM, self._encode(next(items)))
        except StopIteration as end:
            yield self._result(end.value)
        finally:
            if isinstance(items, Generator):
                items.close()

    def _stream(self, frames: Iterator[bytes]) -> bytes:
        self._send(frame(Frame.STREAM))
        while (data := next(frames))[0] == Frame.ITEM:
            self._send(data)
            if select([self._parent], [], [], 0)[0]:
                return self._result(None)
        return data

    def _collect(self, frames: Iterator[bytes]) -> bytes:
        collected = bytearray()
        try:
            for data in frames:
                if len(collected) + len(data) > _MAX_COLLECTED_BYTES:
                    raise ValueError(
                        f"The generator's items exceed {_MAX_COLLECTED_BYTES >> 20} MiB. "
                        "Stream them with remote(), in a region that has a gateway."
                    )
                collected += data
        except BaseException as exc:  # noqa: BLE001 - the caller gets it after the items
            return frame(Frame.ITEMS_RAISED, bytes(collected) + self._error(exc))
        return frame(Frame.ITEMS, bytes(collected))

    def _result(self, value: object) -> bytes:
        return frame(Frame.PICKLE if self._settings["pickle"] else Frame.VALUE, self._encode(value))

    def _error(self, exc: BaseException) -> bytes:
        if self._settings.get("spawned"):  # No client may be there, so the log needs the error.
            traceback.print_exception(exc)
        return frame(Frame.RAISED, encode_exception(exc))

    def _encode(self, value: object) -> bytes:
        use_pickle = self._settings["pickle"]
        try:
            data: bytes = cloudpickle.dumps(value) if use_pickle else codec.encode(value)
        except (TypeError, ValueError) as exc:
            remedy = "" if use_pickle else ', or set results="pickle" if you trust the region'
            cls = TypeError if isinstance(exc, TypeError) else ValueError
            raise cls(f"The result cannot be returned: {exc}. Convert it{remedy}.") from None
        if len(data) > MAX_VALUE_BYTES:
            remedy = "Yield it in parts, or write it to a bucket."
            raise ValueError(f"The result exceeds {MAX_VALUE_BYTES >> 20} MiB. {remedy}")
        return data

    def _send(self, data: bytes) -> None:
        with suppress(ValueError):  # The function may have closed it.
            self._stdout.flush()
        self._parent.sendall(data)
