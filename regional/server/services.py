"""Register the services of a region's server."""

from intertie.api.agent.v1.session_service_pb2_grpc import add_AgentSessionServiceServicer_to_server
from intertie.api.federation.v1.blob_service_pb2_grpc import add_BlobServiceServicer_to_server
from intertie.api.regional.v1.pool_service_pb2_grpc import add_PoolServiceServicer_to_server
from regional.server.agent.session_service import AgentSessionServicer
from regional.server.pool.service import PoolServicer
from serverlib.blobs.service import BlobServicer
from serverlib.rpc.server import Server


def add_services(
    server: Server, agents: AgentSessionServicer, blobs: BlobServicer, pool: PoolServicer
) -> None:
    """Add the session, blob and pool services to a server before it starts."""
    add_AgentSessionServiceServicer_to_server(agents, server)
    add_BlobServiceServicer_to_server(blobs, server)
    add_PoolServiceServicer_to_server(pool, server)
