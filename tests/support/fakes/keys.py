"""The key service of a fake federation."""

from intertie.api.metering.v1 import key_service_pb2 as pb
from intertie.api.metering.v1 import key_service_pb2_grpc as pb_grpc


class UnrotatedKeys(pb_grpc.KeyServiceServicer):
    """A federation that has never rotated its keys."""

    async def ExchangeKeys(
        self, _request: pb.ExchangeKeysRequest, _context: object
    ) -> pb.ExchangeKeysResponse:
        return pb.ExchangeKeysResponse()
