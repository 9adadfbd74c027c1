"""One-time links and sessions of the web console (docs/start/console.md, ADR 26)."""

import asyncio
import hashlib
import re
from dataclasses import dataclass

from intertie.api.federation.v1 import console_service_pb2 as pb
from intertie.api.federation.v1.console_service_pb2_grpc import (
    ConsoleServiceServicer,
    add_ConsoleServiceServicer_to_server,
)
from intertie.base.codec import decoder, encode
from intertie.base.interfaces import Clock, IdSource
from intertie.errors import Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.identity.spiffe import parse
from intertie.model.units import HOUR_MS, MINUTE_MS
from serverlib.enrollment.registry import Registry
from serverlib.identity.peer_check import PeerCheck
from serverlib.rpc.call import Context, caller
from serverlib.rpc.server import Server

PREFIX = "enrollment/console/"
LINK_TTL_MS = 2 * MINUTE_MS
SESSION_TTL_MS = 12 * HOUR_MS
MAX_PER_SUBJECT = 100
"""Maximum number of links, and of sessions, of one identity. A new one replaces the oldest.

The operators of a region share one limit, because a region can issue any number of identities.
"""
_OPERATORS = re.compile(r"spiffe://[^/]+/operator/")
_ORIGIN = re.compile(r"https?://[\w.:\[\]-]{1,260}")


@dataclass(frozen=True, slots=True)
class Ticket:
    """A link or a session: the SHA-256 of its secret, and the certificate that it stands for."""

    digest: str
    subject: str
    serial: str
    expires_ms: int
    location: str = ""
    other_console: str = ""


@dataclass(frozen=True, slots=True)
class SignIn:
    """An identity in a browser, and the origin of that person's other console, if any."""

    identity: Identity
    other_console: str = ""


class ConsoleSessions(ConsoleServiceServicer):
    """Keeps links in memory, and sessions in the enrollment ledger so that they survive a restart.

    Only the leader serves the console, so its copy of the sessions in memory is always current.
    `url` is the console's origin, or empty while it is disabled.
    """

    def __init__(self, registry: Registry, check: PeerCheck, clock: Clock, ids: IdSource) -> None:
        self.url = ""
        self._registry = registry
        self._check = check
        self._clock = clock
        self._ids = ids
        self._links: dict[str, tuple[Ticket, Identity]] = {}
        self._sessions: dict[str, Ticket] | None = None
        self._loading = asyncio.Lock()

    def add_to(self, server: Server) -> None:
        """Add ConsoleService to a server before it starts."""
        add_ConsoleServiceServicer_to_server(self, server)

    async def CreateConsoleLink(
        self, request: pb.CreateConsoleLinkRequest, context: Context
    ) -> pb.ConsoleLink:
        """Return a link with the secret in its fragment, which browsers never send."""
        if not self.url:
            remedy = "Set console.listen in the server's configuration (docs/start/console.md)."
            raise error(Reason.CONFIG_INVALID, "The console is disabled.", remedy=remedy)
        if request.other_console and not _ORIGIN.fullmatch(request.other_console):
            raise invalid("other_console", "must be an origin, such as https://head:8444")
        secret, link = self._new_ticket(SignIn(caller(), request.other_console), LINK_TTL_MS)
        for old in self._obsolete([ticket for ticket, _ in self._links.values()], link.subject):
            del self._links[old.digest]
        self._links[link.digest] = link, caller()
        return pb.ConsoleLink(url=f"{self.url}/login#{secret}", subject=link.subject)

    def redeem(self, secret: str) -> SignIn:
        """Use up a link and return the identity that asked for it. Raises UNAUTHENTICATED."""
        link, identity = self._links.pop(_digest(secret), (None, None))
        if link is None or identity is None or self._clock.now().utc_ms >= link.expires_ms:
            raise error(Reason.UNAUTHENTICATED, "The link has expired or was already used.")
        return SignIn(identity, link.other_console)

    async def start(self, sign_in: SignIn) -> str:
        """Start a session for an authenticated identity, and return its secret."""
        self._check.revalidate(sign_in.identity, self._clock.now())
        sessions = await self._load()
        secret, session = self._new_ticket(sign_in, SESSION_TTL_MS)
        for old in self._obsolete(list(sessions.values()), session.subject):
            await self._remove(old.digest)
        await self._registry.update(PREFIX + session.digest, lambda _: encode(session))
        sessions[session.digest] = session
        return secret

    async def sign_in_of(self, secret: str) -> SignIn:
        """Return a session's identity. Raises UNAUTHENTICATED, CERTIFICATE_EXPIRED or BANNED."""
        session = (await self._load()).get(_digest(secret))
        if session is None:
            raise error(Reason.UNAUTHENTICATED, "You are not signed in.")
        subject = parse(session.subject, self._check.federation)
        identity = Identity.of(
            subject,
            serial=session.serial,
            not_before_ms=0,
            not_after_ms=session.expires_ms,
            location=session.location,
        )
        self._check.revalidate(identity, self._clock.now())
        return SignIn(identity, session.other_console)

    async def end(self, secret: str) -> None:
        """End a session."""
        await self._remove(_digest(secret))

    async def _remove(self, digest: str) -> None:
        sessions = await self._load()
        if digest in sessions:
            await self._registry.remove(PREFIX + digest)
            sessions.pop(digest, None)

    async def _load(self) -> dict[str, Ticket]:
        async with self._loading:
            if self._sessions is None:
                stored = map(decoder(Ticket), await self._registry.values(PREFIX))
                self._sessions = {session.digest: session for session in stored}
        return self._sessions

    def _new_ticket(self, sign_in: SignIn, ttl_ms: int) -> tuple[str, Ticket]:
        identity = sign_in.identity
        secret = self._ids.token_hex(32)
        expires_ms = min(identity.not_after_ms, self._clock.now().utc_ms + ttl_ms)
        ticket = Ticket(
            _digest(secret),
            str(identity),
            identity.serial,
            expires_ms,
            identity.location,
            sign_in.other_console,
        )
        return secret, ticket

    def _obsolete(self, tickets: list[Ticket], subject: str) -> set[Ticket]:
        """Return the expired tickets, and those that must make way for a new one of `subject`."""
        now_ms = self._clock.now().utc_ms
        owner = _owner(subject)
        own = sorted((t for t in tickets if _owner(t.subject) == owner), key=lambda t: t.expires_ms)
        return {t for t in tickets if now_ms >= t.expires_ms} | set(own[: 1 - MAX_PER_SUBJECT])


def _owner(subject: str) -> str:
    """Return whose limit a SPIFFE ID counts against."""
    region = _OPERATORS.match(subject)
    return region[0] if region else subject


def _digest(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()
