"""Client for runtime settings and stored rehearsals (docs/operate/change-gate.md)."""

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any

import msgspec

from intertie.api.federation.v1 import change_service_pb2 as pb
from intertie.api.federation.v1.change_service_pb2_grpc import ChangeServiceStub
from intertie.api.federation.v1.snapshot_service_pb2 import ReadSnapshotRequest
from intertie.api.federation.v1.snapshot_service_pb2_grpc import SnapshotServiceStub
from intertie.base.values import Value
from intertie.model.changes import MAX_REHEARSAL_MS, GateOptions, Rehearsal, Setting
from intertie.model.names import full_name
from intertie.rules.scheduling.snapshot import TwinSnapshot
from intertie.sdk.calls.client import ServiceClient
from intertie.sdk.connection import StubFactory
from intertie.wire.changes import GATE, REHEARSAL, SETTING


class Gate(Value, frozen=True):
    """How a change passes the gate. `request_id`, a new UUID, is also the ID of its rehearsal."""

    options: GateOptions = GateOptions()
    request_id: str = ""

    async def call(self, client: ServiceClient, stub: StubFactory, name: str, request: Any) -> Any:  # noqa: ANN401 - messages
        """Send a change, and wait for its rehearsal if it gets one. Raises REHEARSAL_REFUSED."""
        request.request_id = self.request_id or request.request_id
        if self.options != GateOptions():
            GATE.fill(self.options, request.gate)
        timeout_s = client.connection.timeouts.call_s + MAX_REHEARSAL_MS / 1000
        return await client.connection.unary(stub, name, request, timeout_s)


class ChangeClient(ServiceClient):
    """Calls the federation about its router, or a region (`Context.pool`) about its scheduler."""

    async def snapshot(self, since_ms: int = 0, *, replay: bool = False) -> TwinSnapshot:
        """Capture the last `since_ms` (default: a day). Raises RATE_LIMITED while others do."""
        request = ReadSnapshotRequest(since=timedelta(milliseconds=since_ms), replay=replay)
        pieces = self.connection.stream(SnapshotServiceStub, "ReadSnapshot", request)
        return msgspec.json.decode(
            b"".join([each.data async for each in pieces]), type=TwinSnapshot
        )

    async def get_settings(self) -> list[Setting]:
        """Return all runtime settings."""
        request = pb.GetSettingsRequest()
        response = await self.connection.unary(ChangeServiceStub, "GetSettings", request)
        return [SETTING.from_pb(setting) for setting in response.settings]

    async def update_settings(
        self,
        values: Mapping[str, str],
        reset: Sequence[str],
        reason: str,
        gate: Gate = Gate(),
    ) -> list[Setting]:
        """Override `values`, remove the overrides in `reset`, and return all settings."""
        request = pb.UpdateSettingsRequest(
            values=values, reset=reset, reason=reason, request_id=self._ids.uuid7()
        )
        response = await gate.call(self, ChangeServiceStub, "UpdateSettings", request)
        return [SETTING.from_pb(setting) for setting in response.settings]

    async def get_rehearsal(self, name: str) -> Rehearsal:
        """Return a rehearsal with its report, by ID or full name."""
        request = pb.GetRehearsalRequest(name=full_name("rehearsals", name))
        response = await self.connection.unary(ChangeServiceStub, "GetRehearsal", request)
        return REHEARSAL.from_pb(response)

    async def list_rehearsals(self) -> list[Rehearsal]:
        """Return the stored rehearsals, newest first, without their reports."""
        request = pb.ListRehearsalsRequest()
        response = await self.connection.unary(ChangeServiceStub, "ListRehearsals", request)
        return [REHEARSAL.from_pb(rehearsal) for rehearsal in response.rehearsals]
