"""The federation's KeyService (docs/operate/signing-keys.md)."""

from collections.abc import Callable, Iterable
from contextlib import suppress

from federation.domain.membership.registry import RegionRecord, membership_error
from federation.server.billing.signing_keys import MAX_STATEMENTS, ROOT_REMEDY, SigningKeys
from intertie.api.metering.v1 import key_service_pb2 as pb
from intertie.api.metering.v1 import key_service_pb2_grpc as pb_grpc
from intertie.base.interfaces import Now
from intertie.base.logs import logger
from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.log.note import NoteKey
from intertie.errors import Reason, error
from intertie.identity.spiffe import Role
from intertie.model.condition import Condition
from serverlib.rpc.call import Context, caller
from serverlib.rpc.server import Server

ACTIVATION_INTERVAL_S = 5.0
_MAX_REPORTED_KEYS = 16

_log = logger(__name__)


class KeyServicer(pb_grpc.KeyServiceServicer):
    """Implements KeyService. See docs/reference/protocol.md for the methods.

    Args:
        keys: The generations of the signing keys.
        regions: Returns the records of all regions.
        generation: Returns the generation of the store, which a restore raises.
        is_connected: Returns whether a region has a session.
        roots_pem: Returns the federation's root CAs.
    """

    def __init__(
        self,
        keys: SigningKeys,
        regions: Callable[[], Iterable[RegionRecord]],
        generation: Callable[[], int],
        is_connected: Callable[[str], bool],
        roots_pem: Callable[[], bytes],
    ) -> None:
        self._keys = keys
        self._regions = regions
        self._generation = generation
        self._is_connected = is_connected
        self._roots_pem = roots_pem
        self._contradictions: dict[str, str] = {}

    def add_to(self, server: Server) -> None:
        """Add the service to a server before it starts."""
        pb_grpc.add_KeyServiceServicer_to_server(self, server)

    async def GetSigningKeys(
        self, request: pb.GetSigningKeysRequest, context: Context
    ) -> pb.SigningKeys:
        return self._to_pb()

    async def RotateSigningKeys(
        self, request: pb.RotateSigningKeysRequest, context: Context
    ) -> pb.SigningKeys:
        # The backup may be older than a rotation, which only the regions remember.
        unheard = [
            region
            for region, record in self._members().items()
            if max(record.resynced_generation, record.admitted_generation) < self._generation()
        ]
        if unheard and not request.certificates:
            message = f"Since the restore, these regions have not connected: {', '.join(unheard)}."
            raise error(Reason.WRONG_STATE, message, remedy="Wait for them, or remove them.")
        await self._keys.rotate(request.candidate, request.certificates, self._roots_pem())
        await self.activate()
        return self._to_pb()

    async def ExchangeKeys(
        self, request: pb.ExchangeKeysRequest, context: Context
    ) -> pb.ExchangeKeysResponse:
        region = caller().region
        assert region is not None, "only regions may call this method"
        self._keys.reports[region] = _parse_keys(request.trusted_keys[-_MAX_REPORTED_KEYS:])
        unknown = set(request.successions[:MAX_STATEMENTS]) - set(self._keys.successions.texts)
        contradiction = self._contradictions.pop(region, "")
        if unknown and region in self._members():
            try:
                await self._keys.learn(sorted(unknown), self._roots_pem())
            except MeteringError as exc:
                self._contradictions[region] = exc.message
                if exc.message != contradiction:
                    _log.error("ALARM: signing keys differ", region=region, error=exc.message)
        await self.activate()
        return pb.ExchangeKeysResponse(successions=self._keys.successions.texts)

    async def activate(self) -> int:
        """Finish a rotation that waits for no region, as after a removal. A `Sweep`."""
        await self._keys.activate(self._members)
        return 0

    async def conditions(self, replica: str, _: Now) -> Iterable[Condition]:
        """Report an unfinished rotation, and keys that the federation has not made or has lost."""
        keys = self._keys
        if caller().role is not Role.ADMIN or not (keys.successions.texts or self._contradictions):
            return []
        have = f"the grant key is SHA256:{StatementKey(keys.current.grant.key.public).id}"
        passed = True
        if keys.pending is not None:
            have = f"the rotation waits for {', '.join(keys.waiting_for(self._members()))}"
            passed = not keys.is_current_revoked
        if not keys.has_newest:
            have = f"the newest keys are not in the store. {ROOT_REMEDY}"
            passed = False
        for region in self._contradictions.keys() & self._members().keys():
            have = f"{region} reports that {self._contradictions[region]}"
            passed = False
        return [
            Condition(
                subject=replica,
                name="signing keys",
                need="the federation holds the newest, and no revoked one signs",
                have=have,
                passed=passed,
                runbook="A signing key was stolen",
            )
        ]

    def _members(self) -> dict[str, RegionRecord]:
        return {record.id: record for record in self._regions() if not membership_error(record)}

    def _to_pb(self) -> pb.SigningKeys:
        keys = self._keys
        members = self._members()
        message = pb.SigningKeys()
        for index, chain in enumerate(keys.chains()):
            message.keys.add(
                current=keys.current.public[index].vkey,
                pending=keys.pending.public[index].vkey if keys.pending else "",
                candidate=keys.candidate.public[index].vkey,
                newest=chain[-1].vkey,
                known=sorted(key.vkey for key in keys.known(chain[-1].name)),
            )
        for region in keys.waiting_for(members):
            message.waiting_regions.add(
                region=region,
                software=members[region].software,
                connected=self._is_connected(region),
                reported=region in keys.reports,
            )
        return message


def _parse_keys(vkeys: Iterable[str]) -> frozenset[NoteKey]:
    """Parse a region's report. A malformed key is not one that the region has accepted."""
    keys = set()
    for vkey in vkeys:
        with suppress(MeteringError):
            keys.add(NoteKey.parse(vkey))
    return frozenset(keys)
