"""A TCP server for tests that leaves no connection open.

`asyncio.Server.close` keeps accepted connections. The garbage collector reports them later, and the
ResourceWarning then fails an unrelated test.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager

Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Coroutine[None, None, None]]


@asynccontextmanager
async def tcp_server(handle: Handler) -> AsyncIterator[int]:
    """Serve on a free loopback port, and yield that port. On exit, abort all connections."""
    loop = asyncio.get_running_loop()
    tasks: list[asyncio.Task[None]] = []
    accepted: list[socket.socket] = []

    async def serve(connection: socket.socket) -> None:
        reader, writer = await asyncio.open_connection(sock=connection)
        try:
            await handle(reader, writer)
            await writer.wait_closed()
        finally:
            writer.transport.abort()

    def accept() -> None:
        connection, _ = listener.accept()
        accepted.append(connection)
        tasks.append(loop.create_task(serve(connection)))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        loop.add_reader(listener, accept)
        try:
            yield listener.getsockname()[1]
        finally:
            loop.remove_reader(listener)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            for connection in accepted:  # A task that was cancelled before its start closed none.
                connection.close()
