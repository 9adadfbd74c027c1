"""A connection that lets SDK clients run inside the federation's process, as the console does."""

from collections.abc import AsyncGenerator, Callable
from typing import Any, NoReturn

from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.interfaces import Clock
from intertie.errors import Reason, error
from intertie.sdk.connection import Connection, StubFactory, Timeouts
from intertie.transport.gateways import Gateways, Metadata, Read, Target
from serverlib.rpc.local import LocalChannel


class _RelayOnly(Gateways):
    """Reads through the federation. A gateway needs the user's key, which this process lacks."""

    def __init__(self, federation: Callable[[], TaskServiceStub], clock: Clock) -> None:
        self._federation = federation
        self._clock = clock

    async def open(self, target: Target, stub_class: StubFactory) -> NoReturn:  # noqa: ARG002 - overrides
        message = f"The payload stays in {target.region}; the federation may not read it."
        raise error(Reason.RESIDENCY_VIOLATION, message, remedy="Use the command line.")

    def read(
        self, target: Target, method: str, request: Read, *, is_confidential: bool
    ) -> AsyncGenerator[Any]:
        return self._read_relayed(target, method, request, is_confidential)


class LocalConnection(Connection):
    """Makes calls on a `LocalChannel`, without retries. It has no `endpoint` or `identity`."""

    is_in_server = True

    def __init__(self, channel: LocalChannel, clock: Clock) -> None:
        self.clock = clock
        self.timeouts = Timeouts(retry_s=0, stream_s=0, outage_s=0)
        self.gateways = _RelayOnly(lambda: self._stub(TaskServiceStub), clock)
        self._channel = channel
        self._on_retry = self._target = None
        self._has_answered = self._awaits_leader = False

    @property
    def user(self) -> str:
        """The name of the user for whom the server makes the calls."""
        return self._channel.identity.name

    async def close(self) -> None:
        """Do nothing. Each call ends with its caller."""

    async def _open(self, stub_class: StubFactory) -> tuple[Any, Metadata]:
        if self._target is not None:
            await self.gateways.open(self._target, stub_class)
        return self._stub(stub_class), ()

    def _stub(self, stub_class: StubFactory) -> Any:  # noqa: ANN401 - a generated stub
        return stub_class(self._channel)
