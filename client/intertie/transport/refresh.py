"""Get certificates from a join port, which works without a valid certificate.

The calls block, so that a client can also make them before it has an event loop. See
docs/operate/login.md.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, cast

import grpc

from intertie.api.federation.v1 import credential_service_pb2 as pb
from intertie.api.federation.v1.credential_service_pb2_grpc import CredentialServiceStub
from intertie.api.regional.v1.enrollment_service_pb2_grpc import EnrollmentServiceStub
from intertie.base.interfaces import Clock
from intertie.identity.issue import Issued
from intertie.identity.key_proof import sign_request
from intertie.identity.load import (
    CREDENTIAL_VARIABLE,
    KEY,
    IdentityDirectory,
    load_tls_key,
    read_join_endpoints,
)
from intertie.identity.profile import is_from_future
from intertie.identity.serials import credential_of
from intertie.identity.spiffe import federation_dns_name
from intertie.transport.channel import channel_arguments
from intertie.transport.client import clock_metadata
from intertie.transport.credentials import anonymous_credentials
from intertie.transport.pinning import try_endpoints
from intertie.transport.rpc_errors import error_from_rpc, shorten_connection_error
from intertie.wire.join import issued_from_pb

TIMEOUT_S = 30.0


def call_join_port(
    endpoints: Sequence[str],
    server_name: str,
    trust_pem: bytes,
    clock: Clock,
    method: Callable[[grpc.Channel], Any],
    request: object,
) -> Any:  # noqa: ANN401 - the response message
    """Call the first of `endpoints` that is reachable. Raises IntertieError."""

    def call(endpoint: str) -> object:
        arguments = channel_arguments(endpoint, server_name)
        with grpc.secure_channel(endpoint, anonymous_credentials(trust_pem), arguments) as channel:
            try:
                return method(channel)(request, timeout=TIMEOUT_S, metadata=clock_metadata(clock))
            except grpc.RpcError as failure:
                exc = error_from_rpc(cast(grpc.aio.AioRpcError, failure), [endpoint])
                raise shorten_connection_error(exc, endpoint) from failure

    return try_endpoints(endpoints, call)


async def renew_or_refresh(
    identity: IdentityDirectory,
    clock: Clock,
    renew: Callable[[bytes], Awaitable[Issued]],
    csr_pem: bytes,
) -> Issued:
    """Request a certificate: at the join port if it must be, otherwise by calling `renew`."""
    own = identity.current
    credential_id = credential_of(own.identity.serial)
    now_ms = clock.now().utc_ms
    is_early = is_from_future(own.identity.not_before_ms, now_ms)
    needs_join_port = credential_id or is_early or now_ms >= own.identity.not_after_ms
    if not needs_join_port or not (endpoints := read_join_endpoints(identity.path)):
        return await renew(csr_pem)
    request = pb.RefreshRequest(csr_pem=csr_pem)
    secret = os.environ.get(CREDENTIAL_VARIABLE, "")
    if credential_id and f"-{credential_id}." in secret:
        request.secret = secret
    else:
        request.cert_pem = own.cert_pem
        request.signature = sign_request(load_tls_key(identity.path / KEY, own.key_pem), csr_pem)
    stub: Callable[[grpc.Channel], Any] = CredentialServiceStub
    name, trust_pem = federation_dns_name(identity.federation), own.trust_pem
    if region := own.identity.region:
        stub, trust_pem = EnrollmentServiceStub, own.region_trust_pem
        name = f"scheduler.{region}.{identity.federation}"
    response = await asyncio.to_thread(
        call_join_port, endpoints, name, trust_pem, clock, lambda c: stub(c).Refresh, request
    )
    return issued_from_pb(response.credentials)
