"""Connect the region's audit log with the federation.

The two sides exchange the heads of their audit logs, so that each can prove it if the other
rewrites its history. A failed exchange is repeated at the next interval. The region also records
ban lists from the federation, which appear in no other log.
"""

import json
from collections.abc import Awaitable, Callable

import grpc.aio

from intertie.api.federation.v1 import audit_service_pb2 as pb
from intertie.base.interfaces import Clock
from intertie.model.shards import AUDIT_SHARD
from intertie.rules.audit.entry import AuditEntry, AuditEntryKind
from intertie.transport.rpc_errors import error_from_rpc
from intertie.wire.audit import HEAD
from regional.adapters.bans import FederationBans
from regional.adapters.stubs import FederationStubs
from serverlib.audit.heads import heads_of
from serverlib.audit.service import peer_head_entry
from serverlib.model.federation_session import BanList
from serverlib.rpc.audit_trail import OK, AuditTrail
from serverlib.rpc.log import AuditLog

CALL_TIMEOUT_S = 20.0


def head_exchanger(stubs: FederationStubs, clock: Clock) -> Callable[[AuditLog], Awaitable[None]]:
    """Return a function that exchanges audit log heads with the federation."""

    async def exchange_heads(log: AuditLog) -> None:
        own = await heads_of(log.store, (AUDIT_SHARD,))
        if not own or not stubs.has_any:
            return
        request = pb.ExchangeHeadsRequest(head=HEAD.to_pb(own[0]))
        try:
            response = await stubs.audit().ExchangeHeads(request, timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure
        head = HEAD.from_pb(response.head, "head")
        await log.append(peer_head_entry("federation", "federation", head, clock.now().utc_ms))

    return exchange_heads


def audited_ban_handler(
    bans: FederationBans, trail: AuditTrail, clock: Clock
) -> Callable[[BanList], None]:
    """Return a handler that applies the federation's ban list and audits each change."""

    def on_bans(message: BanList) -> None:
        if bans.update(message):
            entry = AuditEntry(
                kind=AuditEntryKind.ACTION,
                at_ms=clock.now().utc_ms,
                actor="federation",
                action="FederationSessionService/Banned",
                details=json.dumps({"ids": message.ids, "serials": message.serials}),
                outcome=OK,
            )
            trail.append_later(entry)

    return on_bans
