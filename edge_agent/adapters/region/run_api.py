"""Serve a Unix socket for each run with `allow_submit`, and carry its calls to the region."""

import asyncio
import errno
import os
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import grpc.aio

from edge_agent.adapters.region.connection import RegionConnection
from edge_agent.adapters.region.links import FindRun
from edge_agent.domain.events import RunKey
from edge_agent.domain.run import NodeRun, Phase
from edge_agent.node_disk.directories import Directories
from edge_agent.node_disk.steps import Prepared, StagingContext
from edge_agent.sandbox.client import with_client
from intertie.api.federation.v1.debug_service_pb2 import (
    CallStart,
    DebugRequest,
    DebugStart,
    LinkSource,
)
from intertie.base.background import cancel_and_wait
from intertie.base.logs import logger
from intertie.errors import IntertieError
from intertie.model.names import project_of
from intertie.transport.metadata import GATEWAY_KEY
from intertie.transport.status import DETAILS_KEY, status_of
from serverlib.model.agent_session import StartRun
from serverlib.rpc.call import Context
from serverlib.rpc.call_budget import CallBudget
from serverlib.rpc.links import forward_link
from serverlib.rpc.tunnels import Requests, Responses

MAX_CALLS = 256
MAX_CONNECTIONS = 64
BUDGET_BYTES = 48 << 20
"""For the calls of all runs of the node, in each direction."""
_SERVER_OPTIONS = (
    ("grpc.max_allowed_incoming_connections", MAX_CONNECTIONS),
    ("grpc.max_concurrent_streams", MAX_CALLS),
    # Otherwise the window grows, and gRPC buffers megabytes for each call that waits.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 16 << 10),
    ("grpc.compression_enabled_algorithms_bitset", 1 << grpc.Compression.NoCompression),
)
_POLL_S = 0.5

_log = logger(__name__)


class RunApiSockets:
    """A staging step. A socket is in its run's directory, which no other run can enter (ADR 45)."""

    def __init__(
        self, region: RegionConnection, find: FindRun, directories: Directories, has_sandbox: bool
    ) -> None:
        self._region = region
        self._find = find
        self._directories = directories
        self._has_sandbox = has_sandbox
        self._budget = CallBudget(BUDGET_BYTES)
        self._servers: dict[RunKey, tuple[asyncio.Task[None], asyncio.Event]] = {}

    def start(self, runs: Iterable[NodeRun]) -> None:
        """Replace the sockets that the previous agent had for `runs`."""
        for run in runs:
            _, command = self._find(str(run.key)) or (None, None)
            if command and command.allow_submit and run.phase not in (Phase.STAGING, Phase.ENDED):
                self._listen(run.key, command)

    async def stop(self) -> None:
        """Close all sockets. Clients retry until the next agent has started."""
        await cancel_and_wait(*(task for task, _ in self._servers.values()))

    async def prepare(self, run: StagingContext, prepared: Prepared) -> Prepared:
        """Give a run its socket and the client. See `StagingStep`."""
        if not run.command.allow_submit:
            return prepared
        key = RunKey(run.command.task, run.command.token)
        await self._listen(key, run.command).wait()
        if key not in self._servers:
            raise OSError(errno.EIO, "cannot create the socket for allow_submit")
        return await asyncio.to_thread(with_client, prepared, run.directories, self._has_sandbox)

    def _listen(self, key: RunKey, command: StartRun) -> asyncio.Event:
        """Return an event that is set when the socket is open, or has failed."""
        if key not in self._servers:
            tried = asyncio.Event()
            self._servers[key] = asyncio.create_task(self._serve(key, command, tried)), tried
        return self._servers[key][1]

    async def _serve(self, key: RunKey, command: StartRun, tried: asyncio.Event) -> None:
        path = Path(self._directories.for_run(key).api_socket)
        try:
            async with AsyncExitStack() as stack:
                # The full path may not fit into the 108 bytes of an address.
                directory = os.open(path.parent, os.O_PATH)
                stack.callback(os.close, directory)
                server = grpc.aio.server(
                    handlers=[_Forwarder(self._region, self._budget, command)],
                    options=_SERVER_OPTIONS,
                    maximum_concurrent_rpcs=MAX_CALLS,
                )
                stack.push_async_callback(server.stop, None)
                server.add_insecure_port(f"unix:/proc/self/fd/{directory}/{path.name}")
                if self._directories.uid(0) is not None:  # Otherwise the run could put a link here.
                    os.chmod(path.name, 0o666, dir_fd=directory)  # noqa: S103 - see the class
                await server.start()
                tried.set()
                while (found := self._find(str(key))) and found[0].phase is not Phase.ENDED:  # noqa: ASYNC110 - the view has no events
                    await asyncio.sleep(_POLL_S)
        except (OSError, RuntimeError) as exc:
            _log.warning("cannot serve the socket of a run", run=str(key), error=str(exc))
        finally:
            del self._servers[key]
            tried.set()


class _Forwarder(grpc.GenericRpcHandler):
    """Forwards any method without parsing its messages."""

    def __init__(self, region: RegionConnection, budget: CallBudget, command: StartRun) -> None:
        self._budget = budget
        self._region = region
        self._source = LinkSource(task=command.task, run=command.run)

    def service(self, details: Any) -> Any:  # noqa: ANN401 - the type stubs are for threads
        gateway = dict(details.invocation_metadata).get(GATEWAY_KEY, b"")
        start = CallStart(source=self._source, method=details.method, gateway=gateway)
        return grpc.stream_stream_rpc_method_handler(partial(self._forward, start))

    async def _forward(
        self, start: CallStart, messages: AsyncIterator[bytes], context: Context
    ) -> None:
        async def requests() -> Requests:
            async for data in messages:
                yield DebugRequest(call_request=data)
            yield DebugRequest(call_end={})

        def forward(counted: Requests) -> Responses:
            call = self._region.debug_stub().OpenLink()
            return forward_link(call, DebugStart(call=start), counted, self._region.to_error)

        responses = self._budget.carry(project_of(start.source.task), forward, requests())
        with suppress(grpc.aio.InternalError):  # The client has disconnected.
            try:
                async with aclosing(responses):
                    async for response in responses:
                        if response.HasField("call_response"):
                            await context.write(response.call_response)
            except IntertieError as exc:
                status = status_of(exc)
                trailers = ((DETAILS_KEY, status.SerializeToString()),)
                # `abort` would keep the call's messages in a reference cycle, outside the budget.
                context.set_code(grpc.StatusCode[exc.entry.code])
                context.set_details(status.message)
                context.set_trailing_metadata(trailers)
