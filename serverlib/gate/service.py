"""ChangeService: runtime settings and stored rehearsals (docs/operate/change-gate.md)."""

from collections.abc import Callable
from dataclasses import dataclass

from intertie.api.federation.v1 import change_service_pb2 as pb
from intertie.api.federation.v1 import change_service_pb2_grpc as pb_grpc
from intertie.base.interfaces import Clock
from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.rules.scheduling.rehearsal import Change
from intertie.wire.canonical import check_request_id, request_digest
from intertie.wire.changes import REHEARSAL, SETTING
from serverlib import config
from serverlib.gate.gate import ChangeGate
from serverlib.gate.settings import Overrides, RuntimeSettings
from serverlib.model.store import NameClaim
from serverlib.rpc.call import Context
from serverlib.rpc.server import Server


@dataclass
class ChangeServicer[S: config.Settings](pb_grpc.ChangeServiceServicer):
    """Implements ChangeService. `as_change` describes new settings to the twin."""

    settings: RuntimeSettings[S]
    as_change: Callable[[S], Change]
    gate: ChangeGate
    clock: Clock

    def add_to(self, server: Server) -> None:
        """Add the service to a server that has not started yet."""
        pb_grpc.add_ChangeServiceServicer_to_server(self, server)

    async def GetSettings(self, request: pb.GetSettingsRequest, context: Context) -> pb.Settings:
        await self.settings.load()  # A commit with an unknown outcome may have succeeded.
        return self._to_pb(self.settings.overrides)

    async def UpdateSettings(
        self, request: pb.UpdateSettingsRequest, context: Context
    ) -> pb.Settings:
        check_request_id(request.request_id)
        if not request.values and not request.reset:
            raise invalid("values", "is empty; name at least one setting in values or in reset")
        now_ms = self.clock.now().utc_ms
        claim = NameClaim("request", request.request_id, request_digest(request), "", now_ms)
        proposed = self.settings.propose(request.values, request.reset)
        change = self.as_change(self.settings.resolve(proposed))

        async def apply(revision: str) -> Overrides:
            number = int(revision or proposed.revision)
            await self.settings.save(changed(proposed, revision=number), claim)
            return self.settings.overrides

        applied = await self.gate.run(request, change, str(proposed.revision), apply)
        return self._to_pb(applied or proposed)

    async def GetRehearsal(self, request: pb.GetRehearsalRequest, context: Context) -> pb.Rehearsal:
        if (record := await self.gate.store.record(request.name)) is None:
            message = f"There is no {request.name[:80]}."
            raise error(Reason.NOT_FOUND, message, remedy="List them: intertie admin twin reports.")
        report = await self.gate.store.report(request.name)
        return REHEARSAL.to_pb(changed(record.rehearsal, report=report))

    async def ListRehearsals(
        self, request: pb.ListRehearsalsRequest, context: Context
    ) -> pb.ListRehearsalsResponse:
        rehearsals = await self.gate.store.rehearsals()
        return pb.ListRehearsalsResponse(rehearsals=map(REHEARSAL.to_pb, rehearsals))

    def _to_pb(self, overrides: Overrides) -> pb.Settings:
        settings = self.settings.describe(overrides)
        return pb.Settings(settings=map(SETTING.to_pb, settings))
