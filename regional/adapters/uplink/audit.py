"""What the federation and the region's audit log have to do with each other.

Each side tells the other where its log stands, so that it could show if the other rewrote its past;
if nobody is there the next time will do. And what the federation does to the region by its link,
and no log of changes has, is written down.
"""

import json
from collections.abc import Awaitable, Callable

import grpc.aio

from intertie.api.federation.v1 import audit_service_pb2 as pb
from intertie.audit.entry import AUDIT, AuditEntry, Kind
from intertie.audit.heads import heads_of
from intertie.audit.log import AuditLog
from intertie.audit.service import told
from intertie.audit.trail import OK, Trail
from intertie.model.federation_session import BanList
from intertie.ports import Clock
from intertie.transport.rpc_errors import error_from_rpc
from intertie.wire.audit import HEAD
from regional.adapters.stubs import FederationStubs
from regional.adapters.uplink.banned import FederationBans

CALL_S = 20.0


def exchange(stubs: FederationStubs, clock: Clock) -> Callable[[AuditLog], Awaitable[None]]:
    """Makes the call."""

    async def tell(log: AuditLog) -> None:
        own = await heads_of(log.store, (AUDIT,))
        if not own or not stubs.has_any:
            return
        request = pb.ExchangeHeadsRequest(head=HEAD.to_pb(own[0]))
        try:
            answer = await stubs.audit().ExchangeHeads(request, timeout=CALL_S)
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure
        head = HEAD.from_pb(answer.head, "head")
        await log.append(told("federation", "federation", head, clock.now().utc_ms))

    return tell


def noted(bans: FederationBans, trail: Trail, clock: Clock) -> Callable[[BanList], None]:
    """Makes what hears of the federation's bans: each new list is an act of the federation."""

    def heard(message: BanList) -> None:
        if bans.heard(message):
            entry = AuditEntry(
                kind=Kind.ACT,
                at_ms=clock.now().utc_ms,
                actor="federation",
                act="FederationSessionService/Banned",
                details=json.dumps({"ids": message.ids, "serials": message.serials}),
                outcome=OK,
            )
            trail.note(entry)

    return heard
