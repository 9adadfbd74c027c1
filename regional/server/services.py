"""Register the region's services, and define which roles may call them.

The region has its own authorization table, because it serves blobs to its nodes and operators, and
its audit log to its operators. Those roles cannot call the same methods at the federation.
"""

from collections.abc import Mapping

from intertie.api.agent.v1.session_service_pb2_grpc import add_AgentSessionServiceServicer_to_server
from intertie.api.federation.v1.blob_service_pb2_grpc import add_BlobServiceServicer_to_server
from intertie.api.regional.v1.pool_service_pb2_grpc import add_PoolServiceServicer_to_server
from intertie.identity.spiffe import Role
from regional.server.agent.session_service import AgentSessionServicer
from regional.server.pool.service import PoolServicer
from serverlib.blobs.service import BlobServicer
from serverlib.rpc.methods import METHODS
from serverlib.rpc.server import Server

_BLOBS = "/intertie.api.federation.v1.BlobService/"
_AUDIT = "/intertie.api.federation.v1.AuditService/"
_SECRETS = "/intertie.api.federation.v1.SecretService/"
_DEBUG = "/intertie.api.federation.v1.DebugService/"
_CHANGES = "/intertie.api.federation.v1.ChangeService/"
_LOCAL = frozenset({Role.NODE, Role.OPERATOR})

REGION_METHODS: Mapping[str, frozenset[Role]] = {
    **METHODS,
    _BLOBS + "UploadBlob": _LOCAL,
    _BLOBS + "StatBlobs": _LOCAL,
    _BLOBS + "ReadBlob": _LOCAL,
    _AUDIT + "ListAuditEntries": frozenset({Role.OPERATOR}),
    _AUDIT + "ExportLogs": frozenset({Role.OPERATOR}),
    "/intertie.api.federation.v1.SnapshotService/ReadSnapshot": frozenset({Role.OPERATOR}),
    "/intertie.api.federation.v1.StatusService/GetStorage": frozenset({Role.OPERATOR}),
    "/intertie.api.federation.v1.StatusService/GetPoolOverview": frozenset({Role.OPERATOR}),
    "/intertie.api.federation.v1.ConsoleService/CreateConsoleLink": frozenset({Role.OPERATOR}),
    _AUDIT + "ExchangeHeads": frozenset(),
    **{method: frozenset() for method in METHODS if method.startswith((_SECRETS, _DEBUG))},
    **{method: frozenset({Role.OPERATOR}) for method in METHODS if method.startswith(_CHANGES)},
    _SECRETS + "GetRunSecrets": frozenset({Role.NODE}),
    _DEBUG + "OpenLink": frozenset({Role.NODE}),
    _DEBUG + "DialBack": frozenset({Role.NODE}),
}
"""The authorization table of a region's server."""


def add_services(
    server: Server, agents: AgentSessionServicer, blobs: BlobServicer, pool: PoolServicer
) -> None:
    """Add the session, blob and pool services to a server before it starts."""
    add_AgentSessionServiceServicer_to_server(agents, server)
    add_BlobServiceServicer_to_server(blobs, server)
    add_PoolServiceServicer_to_server(pool, server)
