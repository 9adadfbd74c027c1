"""Probe the addresses that regions advertise, such as a gateway behind a forwarded port.

A result is only a hint, because a client may reach an address that the federation cannot.

A region can advertise any address. Only administrators learn why a probe failed, so that a region
cannot use the causes to scan the federation's own network.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator

from federation.server.region.gateway_probe import probe
from federation.server.region.sessions import RegionSessions
from intertie.base.background import cancel_and_wait
from intertie.base.clock import SystemClock, SystemIds
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import Role, region_trust_domain
from intertie.model.condition import Condition
from intertie.transport.beacon_probe import measure_rtt_us
from intertie.transport.connection_errors import CLOSED_IN_HANDSHAKE, ConnectionCause
from intertie.transport.credentials import channel_credentials

GATEWAY, SERVICE_PORT = "gateway", "service port"
BEACON = "beacon"
POLL_S = scaled(1.0)
RETRY_S = 10.0
"""The interval while an address fails, so that `status` soon shows a repair."""
CONFIRM_S = 1.0
"""A failure counts only if a second probe after this pause also fails."""
BEACON_TIMEOUT_S = 2.0
BEACON_ATTEMPTS = 3
"""UDP does not resend a lost probe."""

Probe = Callable[[str, str, str], Awaitable[ConnectionCause | None]]
"""Takes a region, an address and the region's CA. Returns why it cannot connect, or None."""

_log = logger(__name__)


def tls_probe(identity: IdentityDirectory) -> Probe:
    """Return a probe that presents this identity, and accepts only the region's certificate."""

    async def run(region: str, address: str, trust_pem: str) -> ConnectionCause | None:
        name = f"scheduler.{region_trust_domain(region, identity.federation)}"
        credentials = channel_credentials(identity.latest(), name, trust_pem.encode())
        return await probe(address, name, credentials)

    return run


async def _beacon_answers(address: str) -> bool:
    clock = SystemClock()
    for _ in range(BEACON_ATTEMPTS):
        nonce = bytes.fromhex(SystemIds().token_hex(16))
        rtt_us = await measure_rtt_us(address, nonce, lambda: clock.now().boot_ns, BEACON_TIMEOUT_S)
        if rtt_us is not None:
            return True
    return False


class AddressProbes:
    """Probes the addresses of each connected region every `interval_s` seconds (0: never)."""

    def __init__(self, sessions: RegionSessions, run_probe: Probe, interval_s: float) -> None:
        self._sessions = sessions
        self._run_probe = run_probe
        self._interval_s = interval_s
        self._task: asyncio.Task[None] | None = None
        self._watchers: dict[tuple[str, str, str, str], asyncio.Task[None]] = {}
        self._results: dict[tuple[str, str], tuple[str, str]] = {}
        """The address and its problem, which may be empty, by region and kind of address."""

    def start(self, is_allowed: Callable[[], bool] = lambda: True) -> None:
        """Start probing once `is_allowed`: with a wrong clock, certificates would seem invalid."""
        if self._interval_s:
            self._task = asyncio.create_task(self._run(is_allowed), name="address probes")

    async def stop(self) -> None:
        """Stop probing. Idempotent."""
        await cancel_and_wait(self._task, *self._watchers.values())

    def is_gateway_down(self, region: str) -> bool:
        """Return whether the last probe of a region's gateway failed."""
        return bool(self._results.get((region, GATEWAY), ("", ""))[1])

    def conditions(self, region: str, reader: Role) -> Iterator[Condition]:
        """Yield a condition for each address of a region that has been probed."""
        for kind in (GATEWAY, SERVICE_PORT, BEACON):
            if result := self._results.get((region, kind)):
                address, problem = result
                if problem and reader is not Role.ADMIN:
                    problem = "not reachable"
                yield Condition(
                    subject=f"regions/{region}",
                    name=kind,
                    need="reachable from this replica",
                    have=f"{address}: {problem or 'reachable'}",
                    passed=not problem,
                    runbook="A gateway or beacon cannot be reached",
                )

    async def _run(self, is_allowed: Callable[[], bool]) -> None:
        while True:
            wanted = set(self._advertised() if is_allowed() else ())
            for key in self._watchers.keys() - wanted:
                await cancel_and_wait(self._watchers.pop(key))
                self._results.pop(key[:2], None)
            for key in wanted - self._watchers.keys():
                self._watchers[key] = asyncio.create_task(self._watch(*key), name="address probe")
            await asyncio.sleep(POLL_S)

    def _advertised(self) -> Iterator[tuple[str, str, str, str]]:
        """Yield the arguments of `_watch` for each address."""
        for hello in (session.hello for session in self._sessions if session.is_welcomed):
            if hello.beacon:
                yield hello.region, BEACON, hello.beacon, ""
            if gateway := hello.gateway:
                yield hello.region, GATEWAY, gateway.address, gateway.trust_pem
                if gateway.service_address:
                    yield hello.region, SERVICE_PORT, gateway.service_address, gateway.trust_pem

    async def _watch(self, region: str, kind: str, address: str, trust_pem: str) -> None:
        before = ""
        while True:
            problem = await self._problem(region, kind, address, trust_pem)
            if problem and not before:
                await asyncio.sleep(CONFIRM_S)
                problem = await self._problem(region, kind, address, trust_pem)
            if problem and problem != before:
                _log.warning("address probe failed", region=region, address=address, why=problem)
            self._results[region, kind] = address, problem
            before = problem
            await asyncio.sleep(min(RETRY_S, self._interval_s) if problem else self._interval_s)

    async def _problem(self, region: str, kind: str, address: str, trust_pem: str) -> str:
        if kind == BEACON:
            return "" if await _beacon_answers(address) else "no answer"
        cause = await self._run_probe(region, address, trust_pem)
        # A region that has no services yet closes each connection to its service port.
        if cause is None or (kind == SERVICE_PORT and cause is CLOSED_IN_HANDSHAKE):
            return ""
        return cause.description
