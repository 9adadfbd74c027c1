"""Authorize, forward and count the connections of links (ADR 31).

A connection leaves through the region of its source and arrives through the region of its target.
Each of them checks its own run, its own lending policy and that run's residency.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import aclosing, contextmanager
from dataclasses import dataclass, field

from intertie.api.federation.v1.debug_service_pb2 import DebugStart
from intertie.errors import IntertieError, Reason, error
from intertie.model.debug import not_running_error
from intertie.model.gateway import Capability
from intertie.model.links import declares
from intertie.model.names import TaskName
from intertie.model.states import Outcome
from intertie.wire.strictness import is_unknown_kind
from regional.domain.events import LinkChanged
from regional.domain.runs.run import RegionRank
from regional.server.links.routes import LinkRoutes
from regional.server.links.traffic import LinkTraffic
from serverlib.rpc.layers.authorization import denied
from serverlib.rpc.links import link_start
from serverlib.rpc.tunnels import Requests, Responses, Tunnels

MAX_PROJECT_CONNECTIONS = 400
"""Of one project, between this region and all others."""
_DRAIN_CHECKS = 10
"""An obsolete connection survives this many checks, so that the last bytes of a run arrive."""
_EXIT_WAIT_S = 2.0


@dataclass(eq=False)
class LinkForwarder:
    """Serves OpenLink for nodes and at the gateway, and the links that the federation relays.

    `ranks_of` returns the ranks of all open runs of a task. `current` and `closed` find a rank by
    its key. `check_residency` takes a rank and the jurisdictions of its peer and of the relay.
    """

    region: str
    ranks_of: Callable[[str], Iterable[RegionRank]]
    current: Callable[[str], RegionRank | None]
    closed: Callable[[str], Awaitable[RegionRank | None]]
    check_residency: Callable[[RegionRank, str, str | None], None]
    tunnels: Tunnels
    routes: LinkRoutes
    traffic: LinkTraffic
    post: Callable[[LinkChanged], None]
    _open: Counter[str] = field(default_factory=Counter)

    async def from_node(self, node: str, start: DebugStart, requests: Requests) -> Responses:
        """Serve a connection of a run on `node`. A failure to connect becomes the run's message."""
        source = self._source(node, start)
        is_connected = False
        try:
            with self.tunnels.reserve_stream(node, source.project):
                async with aclosing(self._leave(source, start, requests)) as responses:
                    async for response in responses:
                        if not is_connected:
                            is_connected = True
                            self.post(LinkChanged(key=source.key, port=start.link.port))
                        yield response
        except IntertieError as exc:
            if not is_connected:
                self.post(LinkChanged(key=source.key, port=start.link.port, problem=exc.message))
            raise

    def from_gateway(self, granted: Capability, start: DebugStart, requests: Requests) -> Responses:
        """Serve a connection from the region that holds a capability."""
        link = start.link
        allowed = (granted.consumer, granted.consumer_run, granted.resource, granted.port)
        if (link.source.task, link.source.run, start.task, link.port) != allowed:
            raise denied(f"The capability is for port {granted.port} of {granted.resource}.")
        return self._arrive(start, requests, granted.reader, None)

    def from_relay(self, start: DebugStart, requests: Requests) -> Responses:
        """Serve a connection that the federation relays."""
        return self._arrive(start, requests, start.reader, start.relay)

    def _source(self, node: str, start: DebugStart) -> RegionRank:
        target = TaskName.parse(start.task, "task")
        source = start.link.source
        for rank in self.ranks_of(source.task):
            is_there = rank.is_live and (rank.node, rank.token.epoch.n) == (node, source.run)
            if is_there and rank.project == target.project:
                if declares(rank.spec, target.id, start.link.port):
                    return rank
                break
        raise denied(f"Node {node} has no live run with this link.")

    def _target(self, start: DebugStart) -> RegionRank | None:
        ranks = (rank for rank in self.ranks_of(start.task) if rank.rank == 0 and not rank.native)
        placed = (rank for rank in ranks if rank.is_live and rank.node)
        return max(placed, key=lambda rank: rank.token, default=None)

    async def _leave(self, source: RegionRank, start: DebugStart, requests: Requests) -> Responses:
        _check_lending(source)
        target = self._target(start)
        # A rank with a `wait` is on an unreachable node, and may have been replaced elsewhere.
        if target is not None and target.wait is None:
            requests = self._counted(source, requests, is_remote=False)
            check = _after_drain(lambda: self._check_placed(source, target))
            responses = self._deliver(target, start, requests, check, is_remote=False)
        else:
            responses = self._send_abroad(source, start, requests)
        async with aclosing(responses):
            async for response in responses:
                yield response

    async def _send_abroad(
        self, source: RegionRank, start: DebugStart, requests: Requests
    ) -> Responses:
        route = await self.routes.get(start)
        if route is None:
            raise error(Reason.UNREACHABLE, "The federation does not say where the target runs.")
        if route.region == self.region:
            raise not_running_error("The target", "not on a reachable node")
        check_runs = self._remote_check(source, start, route.run)

        def check(relay: str | None) -> None:
            self.check_residency(source, route.jurisdiction, relay)
            check_runs()

        requests = self._counted(source, requests, is_remote=True)
        with (
            self._remote_slot(source.project),
            self.tunnels.reserve_stream(f"region {route.region}", source.project),
        ):
            async with aclosing(self.routes.open(start, route, requests, check)) as responses:
                async for response in responses:
                    yield response

    async def _arrive(
        self, start: DebugStart, requests: Requests, origin: str, relay: str | None
    ) -> Responses:
        target = self._target(start)
        if target is None or target.token.epoch.n != start.run:
            raise not_running_error("The target", f"not on a node of {self.region}")
        # A capability outlives the source's run, so it counts alone only during an outage.
        if await self.routes.get(start) is None and relay is not None:
            raise error(Reason.UNREACHABLE, "The federation has not confirmed the link.")
        check_runs = self._remote_check(target, start, start.run)

        def check() -> None:
            self.check_residency(target, origin, relay)
            check_runs()

        check()
        responses = self._deliver(target, start, requests, check, is_remote=True)
        with self._remote_slot(target.project):
            async with aclosing(responses):
                async for response in responses:
                    yield response

    async def _deliver(
        self,
        target: RegionRank,
        start: DebugStart,
        requests: Requests,
        check: Callable[[], None],
        *,
        is_remote: bool,
    ) -> Responses:
        """Connect to the target's node, and count what the target sends."""
        _check_lending(target)
        forwarded = link_start(start, target.token.epoch.n)
        responses = self.tunnels.open(target.node, forwarded, requests, check)
        async with aclosing(responses):
            if not (first := await anext(responses)).connected:
                raise denied("The target's node did not confirm the connection.")
            yield first
            async for response in responses:
                if response.HasField("stdout"):
                    await self._on_sent(target, len(response.stdout), is_remote=is_remote)
                elif is_unknown_kind(response):
                    continue
                elif not response.HasField("exit_code"):
                    raise denied("A link carries only data.")
                yield response

    async def _counted(
        self, source: RegionRank, requests: Requests, *, is_remote: bool
    ) -> Requests:
        async for request in requests:
            if request.HasField("stdin"):
                await self._on_sent(source, len(request.stdin), is_remote=is_remote)
                yield request

    async def _on_sent(self, sender: RegionRank, size: int, *, is_remote: bool) -> None:
        """Count data. For the end of the data, raise IntertieError if a stop has caused it.

        The kernel closes the sockets of a killed process as if it had finished its message.
        """
        if size:
            self.traffic.add(sender.task, sender.key, size, is_remote=is_remote)
            return
        rank = self.current(sender.key)
        if rank is not None and rank.stop is not None:
            await asyncio.sleep(_EXIT_WAIT_S)  # If it is still alive then, it has closed by itself.
        rank = self.current(sender.key) or await self.closed(sender.key)
        if rank is None or _was_interrupted(sender, rank):
            raise not_running_error(sender.task, "stopped")

    def _remote_check(self, local: RegionRank, start: DebugStart, run: int) -> Callable[[], None]:
        def check() -> None:
            self._check_placed(local)
            self.routes.check(start, run)

        return _after_drain(check)

    def _check_placed(self, *ranks: RegionRank) -> None:
        for rank in ranks:
            now = self.current(rank.key)
            if now is None or not now.is_live or (now.node, now.token) != (rank.node, rank.token):
                raise not_running_error(rank.task, "no longer on its node")

    @contextmanager
    def _remote_slot(self, project: str) -> Iterator[None]:
        if self._open[project] >= MAX_PROJECT_CONNECTIONS:
            count = f"{MAX_PROJECT_CONNECTIONS} connections between {self.region} and other regions"
            raise error(Reason.RATE_LIMITED, f"The project already has {count}.")
        self._open[project] += 1
        try:
            yield
        finally:
            self._open[project] -= 1
            if not self._open[project]:
                del self._open[project]


def _was_interrupted(before: RegionRank, now: RegionRank) -> bool:
    """Return whether the process of a rank is gone, and has not exited by itself."""
    if not now.is_live:
        return now.result.outcome not in (Outcome.SUCCEEDED, Outcome.FAILED)
    has_moved = (now.node, now.token) != (before.node, before.token)
    return has_moved or (now.stop is not None and now.placement.exited)


def _check_lending(rank: RegionRank) -> None:
    if rank.request.offline:
        raise denied(f"The region of {rank.task} gives guests no network.")


def _after_drain(check: Callable[[], None]) -> Callable[[], None]:
    """Return a check that fails once `check` has failed `_DRAIN_CHECKS` times."""
    failures = 0

    def delayed() -> None:
        nonlocal failures
        try:
            check()
        except IntertieError:
            failures += 1
            if failures >= _DRAIN_CHECKS:
                raise

    return delayed
