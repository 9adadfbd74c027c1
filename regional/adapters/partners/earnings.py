"""Asks a partner what it owes the region. Only the partner has the tariff and the invoices."""

import grpc

from intertie.api.metering.v1.report_service_pb2 import GetEarningsRequest
from intertie.base.timeouts import scaled
from intertie.model import money
from regional.adapters.membership import FederationMembership

ANSWER_TIMEOUT_S = scaled(5.0)
_MAX_CURRENCIES = 20


async def read_owed(membership: FederationMembership | None, month: str) -> tuple[str, ...]:
    """Return `PartnerStatus.owes`. It is empty without a well-formed answer."""
    if membership is None or not membership.is_connected:
        return ()
    request = GetEarningsRequest(month=month)
    try:
        response = await membership.stubs.reports().GetEarnings(request, timeout=ANSWER_TIMEOUT_S)
    except grpc.RpcError:
        return ()
    amounts = tuple(response.amounts)
    are_amounts = all(money.TEXT.fullmatch(each.removeprefix("-")) for each in amounts)
    if len(amounts) > _MAX_CURRENCIES or not are_amounts:
        return ()
    return amounts or ("0",)
