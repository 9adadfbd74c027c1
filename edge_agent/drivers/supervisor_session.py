"""Keep a connection to the supervisor open, and start a supervisor if none is running."""

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable
from contextlib import suppress

from edge_agent.domain.events import (
    EventSink,
    ObservedProcess,
    ProcessUpdated,
    RunKey,
    SupervisorDown,
    SupervisorUp,
)
from edge_agent.drivers import translate
from edge_agent.drivers.supervisor_client import SupervisorClient
from edge_agent.drivers.supervisor_process import SupervisorProcess
from edge_agent.node_disk.directories import Directories
from edge_agent.supervisor import protocol
from edge_agent.supervisor.protocol import Hello, ProtocolError
from edge_agent.supervisor.report import RunView
from intertie import errors
from intertie.base.background import cancel_and_wait
from intertie.base.backoff import Backoff
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.errors import Reason, error

_MIN_BACKOFF_S = 0.02
_MAX_BACKOFF_S = 1.0
_PING_INTERVAL_S = 10.0
_TIMEOUT_S = scaled(10.0)
_DROP_TIMEOUT_S = 5.0
_log = logger(__name__)

Request = Callable[[SupervisorClient], Awaitable[None]]


class SupervisorSession:
    """The connection that task drivers use. Not thread-safe.

    It posts `SupervisorUp` with all runs after each connect, `ProcessUpdated` for each
    notification, and `SupervisorDown` when the connection is lost.
    """

    def __init__(
        self, process: SupervisorProcess, directories: Directories, post: EventSink
    ) -> None:
        self._process = process
        self._directories = directories
        self._post = post
        self._client: SupervisorClient | None = None
        self._task: asyncio.Task[None] | None = None
        self._requests: set[asyncio.Task[None]] = set()
        self.listed_runs: frozenset[RunKey] = frozenset()
        """The runs that the supervisor listed at the last connect."""
        self._retired: tuple[int, int] | None = None
        self.hello: Hello | None = None
        self.is_up = asyncio.Event()

    @property
    def incarnation(self) -> str:
        """`JOURNAL_ID/START_TIME` of the most recently connected supervisor.

        A new incarnation with the same journal proves that the previous one's runs are dead.
        """
        return f"{self.journal}/{self.hello.started_boot_ns}" if self.hello else ""

    @property
    def journal(self) -> str:
        """The ID of that supervisor's journal."""
        return self.hello.journal if self.hello else ""

    def start(self) -> None:
        """Start connecting in the background."""
        self._task = asyncio.create_task(self._run(), name="supervisor")

    async def wait_ready(self) -> None:
        """Wait for the first connection. Raises as `SupervisorProcess.ensure_running` does."""
        assert self._task is not None, "not started"
        up = asyncio.create_task(self.is_up.wait())
        try:
            await asyncio.wait((up, self._task), return_when=asyncio.FIRST_COMPLETED)
        finally:
            up.cancel()
        if self._task.done():
            self._task.result()

    async def wait_stopped(self) -> None:
        """Wait until the session stops, and raise its error if it failed."""
        assert self._task is not None, "not started"
        await asyncio.wait((self._task,))
        if not self._task.cancelled():
            self._task.result()

    async def stop(self) -> None:
        """Disconnect. The supervisor and its tasks keep running."""
        await self._drop_idle_networks()
        await cancel_and_wait(*self._requests, self._task)
        if self._client is not None:
            self._client.close()

    async def _drop_idle_networks(self) -> None:
        """While one of them exists, the agent cannot restore the host's forwarding."""
        with suppress(errors.IntertieError, TimeoutError):
            async with asyncio.timeout(_DROP_TIMEOUT_S):
                left = 1
                while left:
                    left = (await self.call(protocol.DROP_NETWORK, {}))["left"]

    def reconnect(self) -> None:
        """Close the connection, so that the next one lists all runs again."""
        if self._client is not None:
            self._client.close()

    async def replace_if(self, is_empty: Callable[[], bool]) -> bool:
        """Stop the supervisor if neither it nor the agent has a run, and wait for the next one.

        Returns:
            Whether it was replaced. Raises as `call` does.
        """
        listed = await self.call("list", {})
        if listed["runs"] or not is_empty() or self.hello is None or self._client is None:
            return False
        # Nothing is awaited from the check to the disconnect, so no run can start in between.
        os.kill(self.hello.pid, signal.SIGTERM)
        self._retired = (self.hello.pid, self.hello.started_boot_ns)
        self._client.close()
        self.is_up.clear()
        _log.info("replacing the supervisor of an earlier version", pid=self.hello.pid)
        await self.is_up.wait()
        return True

    def submit(self, request: Request) -> None:
        """Run a request in the background, or drop it if no supervisor is connected."""
        if self._client is None:
            return
        task = asyncio.create_task(run_request(request, self._client))
        self._requests.add(task)
        task.add_done_callback(self._requests.discard)

    async def call(self, op: str, fields: protocol.Body) -> protocol.Body:
        """Make a request and return its reply. Raises NODE_UNREACHABLE if that fails."""
        with suppress(OSError, ProtocolError):
            if self._client is not None:
                async with asyncio.timeout(_TIMEOUT_S):
                    return await self._client.request(op, **fields)
        raise errors.error(errors.Reason.NODE_UNREACHABLE, "The node's supervisor did not answer.")

    def post_update(self, view: RunView) -> None:
        """Post the state of a run to the core."""
        self._post(ProcessUpdated(self._to_process(view)))

    async def _run(self) -> None:
        backoff = Backoff(_MIN_BACKOFF_S, _MAX_BACKOFF_S)
        while True:
            try:
                await self._serve()
                backoff.reset()
            except OSError, TimeoutError:
                self._process.ensure_running()
            except ProtocolError as exc:
                if exc.reason == protocol.UNSUPPORTED_VERSION and self.hello is None:
                    remedy = "Stop the supervisor with SIGTERM. That ends its tasks."
                    raise error(Reason.VERSION_UNSUPPORTED, exc.message, remedy=remedy) from None
                _log.error("cannot use the supervisor", reason=exc.reason, error=exc.message)
                await asyncio.sleep(_MAX_BACKOFF_S)
            await backoff.wait()

    async def _serve(self) -> None:
        """Connect, post the list of runs, and return when the connection closes."""
        async with asyncio.timeout(_TIMEOUT_S):
            client, hello = await SupervisorClient.connect(
                self._process.socket_path, self.post_update
            )
        try:
            if (hello.pid, hello.started_boot_ns) == self._retired:
                return
            async with asyncio.timeout(_TIMEOUT_S):
                body = await client.request("list")
            processes = [self._to_process(RunView.from_body(each)) for each in body["runs"]]
            self._client, self.hello = client, hello
            self.listed_runs = frozenset(process.key for process in processes)
            listed = tuple(changed(p, slot=self._directories.slot(p.key)) for p in processes)
            self._post(SupervisorUp(incarnation=self.incarnation, processes=listed))
            self.is_up.set()
            _log.info(
                "supervisor connected", pid=hello.pid, backend=hello.backend, runs=len(processes)
            )
            await _ping_until_closed(client)
        finally:
            client.close()
            if self._client is client:
                self._client = None
                self.is_up.clear()
                self._post(SupervisorDown())
                _log.warning("supervisor disconnected", pid=hello.pid)
            self._process.reap()

    def _to_process(self, view: RunView) -> ObservedProcess:
        process = translate.to_process(view)
        if process.end is None or not self._directories.has_outputs(process.key):
            return process
        return changed(process, end=changed(process.end, has_outputs=True))


async def _ping_until_closed(client: SupervisorClient) -> None:
    while not client.closed.done():
        await asyncio.wait({client.closed}, timeout=_PING_INTERVAL_S)
        if not client.closed.done():
            async with asyncio.timeout(_TIMEOUT_S):
                await client.request("status")


async def run_request(request: Request, client: SupervisorClient) -> None:
    """Run a request, and handle a lost connection or a rejection."""
    # The coroutine is created here, so that a task cancelled before it starts does not leak one.
    try:
        await request(client)
    except OSError:
        return  # The connection was lost. The core reconciles after the next connect.
    except ProtocolError as error:
        _log.info("supervisor rejected a request", reason=error.reason, error=error.message)
