"""Ask the federation for the routes of links, and reach the regions of their targets."""

import asyncio
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import dataclass

import grpc.aio

from intertie.api.federation.v1.debug_service_pb2 import DebugStart, GetLinkRouteRequest, LinkRoute
from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.base.background import cancel_and_wait
from intertie.errors import IntertieError, Reason, error
from intertie.transport.gateways import PREFER_RELAY_MS, Gateways
from intertie.transport.rpc_errors import error_from_rpc
from serverlib.rpc.links import FINAL_REASONS, forward_link, link_start
from serverlib.rpc.tunnels import Requests, Responses

REFRESH_S = 10.0
"""The age at which a route in use is confirmed again."""
_RETRY_S = 1.0
_MAX_WAIT_S = 2.0
"""How long a new connection waits for the federation before it uses the last answer."""
_MAX_CACHED = 20_000
_ANSWERS = FINAL_REASONS | {Reason.WRONG_STATE}


@dataclass(slots=True)
class _Entry:
    answer: LinkRoute | IntertieError | None = None
    is_suspect: bool = True
    asked_s: float = 0.0
    asking: asyncio.Task[None] | None = None


class LinkRoutes:
    """Caches the federation's last answer for each link, so links outlast its outages."""

    def __init__(self, federation: Callable[[], DebugServiceStub], gateways: Gateways) -> None:
        self._federation = federation
        self._gateways = gateways
        self._now_s = asyncio.get_running_loop().time
        self._entries: dict[tuple[str, int, str, int], _Entry] = {}
        self._prefer_relay_until_s: dict[str, float] = {}

    async def stop(self) -> None:
        """Cancel the open questions."""
        await cancel_and_wait(*(entry.asking for entry in self._entries.values()))

    async def get(self, start: DebugStart) -> LinkRoute | None:
        """Return the route, or None if the federation has never answered. Raises its refusal."""
        entry = self._entry(start)
        if entry.asking is not None:
            await asyncio.wait([entry.asking], timeout=_MAX_WAIT_S)
        return _route_of(entry)

    def check(self, start: DebugStart, run: int) -> None:
        """Raise IntertieError if a connection to this run of the target is known to be obsolete."""
        route = _route_of(self._entry(start))
        if route is not None and route.run > run:
            raise error(Reason.WRONG_STATE, f"The target has moved to {route.region}.")

    async def open(
        self,
        start: DebugStart,
        route: LinkRoute,
        requests: Requests,
        check: Callable[[str | None], None],
    ) -> Responses:
        """Carry a connection through the target's gateway, or else through the federation.

        `check` gets the jurisdiction of the relay, or None, at the start and then repeatedly.
        """
        forwarded = link_start(start, route.run)
        is_direct = self._is_direct(route)
        relay = None if is_direct else route.relay
        check(relay)
        if is_direct:
            stub, metadata = self._gateways.stub(route.region, route.access, DebugServiceStub)
            call = stub.OpenLink(metadata=metadata)
        else:
            call = self._federation().OpenLink()
        responses = forward_link(call, forwarded, requests, error_from_rpc, lambda: check(relay))
        try:
            async with aclosing(responses):
                async for response in responses:
                    yield response
        except IntertieError as exc:
            # The node tries again, unless it has already sent data.
            self._entry(start).is_suspect = "port" not in exc.metadata
            if exc.reason in (Reason.UNREACHABLE, Reason.REGION_UNREACHABLE):
                prefer_s = PREFER_RELAY_MS / 1000 if is_direct else 0
                self._prefer_relay_until_s[route.region] = self._now_s() + prefer_s
            raise

    def _is_direct(self, route: LinkRoute) -> bool:
        if not route.HasField("access"):
            return False
        has_failed = self._now_s() < self._prefer_relay_until_s.get(route.region, 0)
        return bool(route.relay_refusal) or not (has_failed or route.access.unreachable)

    def _entry(self, start: DebugStart) -> _Entry:
        """Return the entry of a link, and refresh it in the background if that is due."""
        key = (start.link.source.task, start.link.source.run, start.task, start.link.port)
        entry = self._entries[key] = self._entries.pop(key, _Entry())
        if len(self._entries) > _MAX_CACHED:
            del self._entries[next(iter(self._entries))]
        max_age_s = _RETRY_S if entry.is_suspect else REFRESH_S
        if entry.asking is None and self._now_s() >= entry.asked_s + max_age_s:
            entry.asking = asyncio.create_task(self._ask(start, entry))
        return entry

    async def _ask(self, start: DebugStart, entry: _Entry) -> None:
        request = GetLinkRouteRequest(
            source=start.link.source, task=start.task, port=start.link.port
        )
        try:
            entry.answer = await self._federation().GetLinkRoute(request)
        except grpc.aio.AioRpcError as failure:
            if (exc := error_from_rpc(failure)).reason in _ANSWERS:
                entry.answer = exc
        finally:
            entry.is_suspect = not isinstance(entry.answer, LinkRoute)
            entry.asked_s = self._now_s()
            entry.asking = None


def _route_of(entry: _Entry) -> LinkRoute | None:
    if isinstance(entry.answer, IntertieError):
        raise entry.answer.with_traceback(None)
    return entry.answer
