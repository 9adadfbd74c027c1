"""The source's end of links: accept the connections of a run, and carry them to the region."""

import asyncio
import select
import socket
from collections.abc import Callable, Iterable
from contextlib import ExitStack, aclosing, suppress
from pathlib import Path

from edge_agent.adapters.region.connection import RegionConnection
from edge_agent.adapters.region.ports import FLUSH_ON_CLOSE, RESET_ON_CLOSE
from edge_agent.domain.events import RunKey
from edge_agent.domain.run import NodeRun, Phase
from edge_agent.node_disk.directories import Directories
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.supervisor.container.links import listen, socket_path
from intertie.api.federation.v1.debug_service_pb2 import (
    DebugRequest,
    DebugStart,
    LinkSource,
    LinkStart,
)
from intertie.base.background import cancel_and_wait
from intertie.base.backoff import Backoff
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error
from intertie.model.debug import TUNNEL_CHUNK_BYTES
from intertie.model.links import MAX_LINKS
from intertie.model.names import TaskName, project_of
from intertie.model.spec import Link
from serverlib.model.agent_session import StartRun
from serverlib.rpc.links import FINAL_REASONS, forward_link
from serverlib.rpc.tunnels import Requests

MAX_CONNECTIONS = 128
"""Connections of one run. Further ones wait in the backlog of their listener."""
CONNECT_TIMEOUT_S = 300
"""How long a connection waits for a target that is starting, moving or unreachable."""
DRAIN_S = 20
"""How long the last bytes of a run that has exited may take to reach their target."""
_POLL_S = 0.5
_MAX_NAME_BYTES = 1024

FindRun = Callable[[str], tuple[NodeRun, StartRun] | None]
"""Maps the text of a `RunKey` to the run."""

_log = logger(__name__)


class LinkListeners:
    """Serves the links of all runs. The launcher of each run creates its listeners."""

    def __init__(
        self, region: RegionConnection, find: FindRun, sandbox: Sandbox, directories: Directories
    ) -> None:
        self._region = region
        self._find = find
        self._sandbox = sandbox
        self._directories = directories
        self._inbox = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self._runs: dict[str, _RunLinks] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self, runs: Iterable[NodeRun]) -> None:
        """Accept listeners, and replace those that the previous agent had for `runs`."""
        with socket_path(str(self._directories.supervisor)) as path:
            Path(path).unlink(missing_ok=True)
            self._inbox.bind(path)
        asyncio.get_running_loop().add_reader(self._inbox.fileno(), self._receive)
        for run in runs:
            self._track(str(run.key))

    async def stop(self) -> None:
        """Reset all connections, and stop listening. Idempotent."""
        if self._inbox.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._inbox.fileno())
            self._inbox.close()
        await cancel_and_wait(*self._tasks)

    async def drain(self, key: RunKey) -> None:
        """Deliver what an exited run has sent. The region refuses that once the run has ended."""
        links = self._runs.get(str(key))
        if links is not None and links.connections:
            await asyncio.wait(links.connections, timeout=DRAIN_S)

    def _receive(self) -> None:
        with suppress(BlockingIOError):
            name, fds, _, _ = socket.recv_fds(self._inbox, _MAX_NAME_BYTES, MAX_LINKS)
            links = self._track(name.decode())
            for listener in (socket.socket(fileno=fd) for fd in fds):
                if links is None:
                    listener.close()
                else:
                    links.add(listener)

    def _track(self, name: str) -> _RunLinks | None:
        _, command = self._find(name) or (None, None)
        if name not in self._runs and command is not None and command.links:
            self._runs[name] = _RunLinks(self._region, command)
            task = asyncio.create_task(self._follow(name), name="links of a run")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        return self._runs.get(name)

    async def _follow(self, name: str) -> None:
        """Keep the listeners of a run open until it has ended."""
        links = self._runs[name]
        try:
            while (found := self._find(name)) and found[0].phase is not Phase.ENDED:
                if found[0].phase is Phase.RUNNING:
                    for port in links.missing_ports:
                        await self._listen_again(found[0].key, links, port)
                await asyncio.sleep(_POLL_S)
        finally:
            del self._runs[name]
            await links.close()

    async def _listen_again(self, key: RunKey, links: _RunLinks, port: int) -> None:
        try:
            with ExitStack() as stack:
                created = await self._sandbox.open_sockets(self._directories.for_run(key).sandbox)
                ipv4, *_ = map(stack.enter_context, created)
                listen(ipv4, port)
                links.add(ipv4.dup())
        except OSError as exc:
            _log.warning("cannot listen for a link", run=str(key), port=port, error=str(exc))
            await asyncio.sleep(DRAIN_S)


class _RunLinks:
    """The listeners and connections of one run."""

    def __init__(self, region: RegionConnection, command: StartRun) -> None:
        self._region = region
        self._command = command
        self._unserved = {link.listen_port: link for link in command.links}
        self._listeners: dict[socket.socket, asyncio.Task[None]] = {}
        self.connections: set[asyncio.Task[None]] = set()

    @property
    def missing_ports(self) -> list[int]:
        """The ports that have no listener."""
        return list(self._unserved)

    def add(self, listener: socket.socket) -> None:
        """Take over a listening socket."""
        listener.setblocking(False)
        listener.set_inheritable(False)
        link = self._unserved.pop(listener.getsockname()[1])
        self._listeners[listener] = asyncio.create_task(self._accept(listener, link))

    async def close(self) -> None:
        """Reset the connections, and close the listeners."""
        await cancel_and_wait(*self._listeners.values(), *self.connections)
        for listener in self._listeners:
            listener.close()

    async def _accept(self, listener: socket.socket, link: Link) -> None:
        command = self._command
        start = DebugStart(
            task=str(TaskName(project_of(command.task), link.task)),
            link=LinkStart(source=LinkSource(task=command.task, run=command.run), port=link.port),
        )
        while True:
            while len(self.connections) >= MAX_CONNECTIONS:
                await asyncio.wait(self.connections, return_when=asyncio.FIRST_COMPLETED)
            try:
                local, _ = await asyncio.get_running_loop().sock_accept(listener)
            except OSError:  # The agent has no free descriptor, or the client has given up.
                await asyncio.sleep(_POLL_S)
                continue
            # A broken link must not look like the end of the data, even if the agent is killed.
            local.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
            local.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            task = asyncio.create_task(_Connection(self._region, local, start).serve())
            self.connections.add(task)
            task.add_done_callback(self.connections.discard)


class _Connection:
    """One connection. Nothing is read from it before the target has accepted it."""

    def __init__(self, region: RegionConnection, local: socket.socket, start: DebugStart) -> None:
        self._region = region
        self._local = local
        self._start = start
        self._is_connected = False

    async def serve(self) -> None:
        """Wait for the target, and copy both directions. Any failure resets the connection."""
        now_s = asyncio.get_running_loop().time
        deadline_s = now_s() + CONNECT_TIMEOUT_S
        backoff = Backoff(first_s=0.1, max_s=2.0)
        with self._local, suppress(OSError):
            while now_s() < deadline_s:
                try:
                    await self._relay()
                except IntertieError as exc:
                    if self._is_connected or exc.reason in FINAL_REASONS or self._is_abandoned():
                        return
                else:
                    self._local.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, FLUSH_ON_CLOSE)
                    return
                await backoff.wait()

    def _is_abandoned(self) -> bool:
        """Return whether the client has reset the connection, or closed it without sending."""
        poll = select.poll()
        poll.register(self._local, select.POLLRDHUP)
        for _, events in poll.poll(0):
            return bool(events & select.POLLERR) or not self._local.recv(1, socket.MSG_PEEK)
        return False

    async def _relay(self) -> None:
        call = self._region.debug_stub().OpenLink()
        responses = forward_link(call, self._start, self._read(), self._region.to_error)
        async with aclosing(responses):
            async for response in responses:
                self._is_connected = True
                if data := response.stdout:
                    await asyncio.get_running_loop().sock_sendall(self._local, data)
                elif response.HasField("stdout"):
                    self._local.shutdown(socket.SHUT_WR)

    async def _read(self) -> Requests:
        loop = asyncio.get_running_loop()
        try:
            while data := await loop.sock_recv(self._local, TUNNEL_CHUNK_BYTES):
                yield DebugRequest(stdin=data)
        except OSError:
            raise error(Reason.WRONG_STATE, "The task has reset the connection.") from None
        yield DebugRequest(stdin=b"")
