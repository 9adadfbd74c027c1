"""Call the federation and its gateways from inside a run, through the run's socket (ADR 45)."""

import os
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Any, NoReturn

import grpc.aio

from intertie.api.federation.v1.task_service_pb2 import IssueCapabilityRequest
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import IntertieError, Reason, error
from intertie.model.run_identity import USER_VARIABLE
from intertie.sdk.connection import Connection, StubFactory
from intertie.transport.channel import MAX_RESPONSE_BYTES, ChannelOptions
from intertie.transport.channels import Channels
from intertie.transport.forks import claim_grpc, is_forked
from intertie.transport.gateways import Gateways, Metadata, Stub, Target
from intertie.transport.metadata import GATEWAY_KEY
from intertie.transport.rpc_errors import error_from_rpc


class RunConnection(Connection):
    """A connection without an `identity`. The agent knows which run a socket belongs to."""

    is_in_run = True

    def _connect(self) -> None:
        self.own_task = os.environ.get("INTERTIE_TASK", "").rpartition("/")[2]
        self._channels = _SocketChannels(Path(self.endpoint.target))
        issue = partial(self.unary, TaskServiceStub, "IssueCapability")
        relay = partial(self._stub, TaskServiceStub)
        self.gateways = _ForwardedGateways(self._channels, "", issue, relay, self.clock)

    @property
    def identity(self) -> NoReturn:  # type: ignore[override] # there is nothing to set
        """Raise PERMISSION_DENIED, for commands that need a certificate."""
        message = "A workspace or task has no certificate."
        raise error(Reason.PERMISSION_DENIED, message, remedy="Do that from your own machine.")

    @property
    def user(self) -> str:
        """The name of the run's user."""
        return os.environ.get(USER_VARIABLE, "")

    async def close(self) -> None:
        """Cancel all calls."""
        await self._channels.close()

    async def _open(self, stub_class: StubFactory) -> tuple[Any, Metadata]:
        if self._target is not None:
            return await self.gateways.open(self._target, stub_class)
        return self._stub(stub_class), ()

    def _stub(self, stub_class: StubFactory) -> Any:  # noqa: ANN401 - a generated stub
        return stub_class(self._channels.get("", ""))


class _SocketChannels(Channels):
    """One channel for all servers."""

    def __init__(self, socket: Path) -> None:
        # The full path may not fit into the 108 bytes of an address.
        self._address = f"unix:/proc/self/fd/{_descriptor(socket.parent)}/{socket.name}"
        self._channel: grpc.aio.Channel | None = None

    def get(self, *_: object, **__: object) -> grpc.aio.Channel:
        options = [
            ("grpc.max_receive_message_length", MAX_RESPONSE_BYTES),
            ("grpc.max_reconnect_backoff_ms", ChannelOptions().max_backoff_ms),
        ]
        claim_grpc()
        self._channel = self._channel or grpc.aio.insecure_channel(self._address, options)
        return self._channel

    def convert_error(self, failure: grpc.aio.AioRpcError) -> IntertieError:
        return error_from_rpc(failure)

    async def close(self) -> None:
        if self._channel is not None and not is_forked():
            await self._channel.close()


class _ForwardedGateways(Gateways):
    """Names the gateway of a call. The run's region gets the capability, and makes the call."""

    async def open(self, target: Target, stub_class: Callable[..., Stub]) -> tuple[Stub, Metadata]:
        request = IssueCapabilityRequest(name=target.name, region=target.region, scope=target.scope)
        return stub_class(self._channels.get("", "")), ((GATEWAY_KEY, request.SerializeToString()),)


@cache
def _descriptor(directory: Path) -> int:
    return os.open(directory, os.O_PATH)
