"""A loopback TCP proxy that injects connection faults between real processes."""

import asyncio
import socket
from contextlib import closing


class FaultProxy:
    """Forwards connections to `target`. It can be disconnected, or muted to drop all responses.

    While it is muted, clients also do not see the target close a connection.
    """

    def __init__(self, target: str) -> None:
        self._target = target
        self._server: asyncio.Server | None = None
        self._connections: set[asyncio.Task[None]] = set()
        self._port = 0
        self._is_disconnected = False
        self.muted = False

    @property
    def endpoint(self) -> str:
        """The proxy's `host:port`. It stays the same after a disconnect."""
        return f"127.0.0.1:{self._port}"

    async def open(self, listener: socket.socket | None = None) -> None:
        """Start or resume accepting connections, on loopback or on the given socket."""
        self._is_disconnected = False
        if listener is None:
            self._server = await asyncio.start_server(self._serve, "127.0.0.1", self._port)
        else:
            self._server = await asyncio.start_server(self._serve, sock=listener)
        self._port = self._server.sockets[0].getsockname()[1]

    async def disconnect(self) -> None:
        """Close all connections and refuse new ones."""
        assert self._server is not None
        self._is_disconnected = True
        # asyncio leaks an accepted socket if the server closes before the next loop iteration.
        for listener in self._server.sockets:
            asyncio.get_running_loop().remove_reader(listener.fileno())
        await asyncio.sleep(0)
        self._server.close()
        tasks = list(self._connections)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._server.wait_closed()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._is_disconnected:  # Accepted just before the disconnect.
            writer.close()
            return
        task = asyncio.current_task()
        assert task is not None
        self._connections.add(task)
        host, port = self._target.split(":")
        try:
            target_reader, target_writer = await asyncio.open_connection(host, int(port))
            with closing(target_writer):
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(self._forward(reader, target_writer, is_response=False))
                    tasks.create_task(self._forward(target_reader, writer, is_response=True))
        except* OSError:
            pass
        finally:
            self._connections.discard(task)
            writer.close()

    async def _forward(
        self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, *, is_response: bool
    ) -> None:
        while data := await source.read(65536):
            if not (is_response and self.muted):
                sink.write(data)
                await sink.drain()
        if not (is_response and self.muted):
            sink.close()
