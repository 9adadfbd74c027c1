"""The region's membership in one federation: its identity, sessions, stubs, keys and log (ADR 74).

The region has one membership in its own federation, and one in each partner. Code that calls "the
federation" about a project chooses the membership with `Memberships.of`.
"""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Self

from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.log.note import NoteKey
from intertie.errors import IntertieError, Reason, error
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import federation_dns_name
from intertie.model.partners import OWN_FEDERATION, federation_of
from regional.adapters.edge.channels import translated_channels
from regional.adapters.edge.rules import NodeNames
from regional.adapters.federation_client import ClientDeps, FederationClient
from regional.adapters.federation_keys import EXCHANGE_INTERVAL_S, FederationKeys
from regional.adapters.keys import Keys, load_keys
from regional.adapters.stubs import FederationStubs
from regional.config import Config
from regional.domain.core import RegionCore
from regional.metering.membership_log import LogDeps, MembershipLog
from regional.metering.store import LogStore
from regional.metering.witness import WitnessClient
from regional.storage.peers import Peers
from serverlib.model.federation_session import FromRegion
from serverlib.rpc.tunnels import DialBacks
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.store.sweeper import Sweeper


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipSettings:
    """Who the region is in a federation, and how it reaches and verifies that federation.

    Attributes:
        federation: The name of the partner, or `OWN_FEDERATION`.
        region: The region's ID in that federation.
        directory: Holds `keys/`.
        identity_path: The scheduler's identity in that federation.
        targets: The gRPC targets of the replicas. A standalone region has none.
    """

    federation: str
    region: str
    trust_domain: str
    directory: Path
    identity_path: Path
    targets: tuple[str, ...]
    grant_keys: tuple[StatementKey, ...]
    witness_keys: tuple[NoteKey, ...]

    @classmethod
    def of_own_federation(cls, config: Config) -> Self:
        """Return the settings that the configuration file gives."""
        return cls(
            federation=OWN_FEDERATION,
            region=config.region,
            trust_domain=config.trust_domain,
            directory=config.state_dir,
            identity_path=config.identity_path,
            targets=config.federation.targets,
            grant_keys=config.statement_keys,
            witness_keys=config.witness_keys,
        )

    @property
    def origin(self) -> str:
        """The origin (name) of the metering log, which is also the name of its key."""
        return f"{self.trust_domain}/region/{self.region}/metering"


def _node_ids(commit_loop: CommitLoop) -> Collection[str]:
    core = commit_loop.runtime.core
    return core.pool.allocations.keys() if isinstance(core, RegionCore) else ()


class FederationMembership:
    """One membership. Create it with `open`, then call `log.load`, `start`, `stop` and `close`."""

    def __init__(
        self, settings: MembershipSettings, deps: LogDeps, store: LogStore, keys: Keys
    ) -> None:
        self.federation = settings.federation
        self.region = settings.region
        self.trust_domain = settings.trust_domain
        self.directory = settings.directory
        self.keys = keys
        self._targets = settings.targets
        self._server_name = federation_dns_name(settings.trust_domain)
        self._hello_timeout_s = deps.config.timing.hello_timeout / 1000
        self.identity = IdentityDirectory(settings.identity_path, settings.trust_domain)
        nodes = NodeNames(deps.config.region, partial(_node_ids, deps.commit_loop))
        self.channels = translated_channels(
            self.federation, self.identity, deps.clock, deps.metrics, nodes
        )
        self.stubs = FederationStubs(self.channels, settings.targets, self._server_name)
        self.peers = Peers(self.channels, settings.trust_domain, self.stubs.tasks, deps.clock)
        self.federation_keys = FederationKeys(
            settings.directory / "keys",
            settings.grant_keys,
            settings.witness_keys,
            self.stubs.keys,
            lambda: self.identity.current.trust_pem,
        )
        witness = None
        if settings.targets:
            witness = WitnessClient(
                self.stubs.metering,
                deps.clock,
                settings.origin,
                lambda: keys.log.history,
                self.federation_keys.witness_keys,
                self.federation_keys.exchange,
            )
        self.log = MembershipLog(deps, store, keys.log, witness, self._connect)
        self.clients: list[FederationClient] = []
        self._dial_backs: DialBacks | None = None
        self._key_exchange = Sweeper("signing keys", self._exchange_keys, EXCHANGE_INTERVAL_S)

    @classmethod
    async def open(cls, settings: MembershipSettings, deps: LogDeps) -> Self:
        """Read the identity and the keys. This does not call the federation.

        Raises:
            IntertieError: CONFIG_INVALID naming a file that is missing or invalid.
        """
        commit_loop = deps.commit_loop
        store = LogStore(
            commit_loop.store,
            lambda: commit_loop.heads,
            settings.origin,
            settings.region,
            settings.federation,
        )
        has_log = await store.has_head()
        keys = load_keys(settings.directory / "keys", settings.origin, deps.ids, has_log=has_log)
        membership = cls(settings, deps, store, keys)
        membership.channels.start()
        return membership

    @property
    def is_connected(self) -> bool:
        """Whether the region has a session with the federation now."""
        return any(client.number for client in self.clients)

    @property
    def is_dismissed(self) -> bool:
        """Whether the federation says that the region is no longer a member."""
        return not self.is_connected and any(client.is_dismissed for client in self.clients)

    @property
    def session_problem(self) -> str:
        """Why the region has no session with the federation, or empty if it has one."""
        if self.is_connected:
            return ""
        cause = next((client.last_error for client in self.clients), "")
        return (
            f"The region has no session with {self.federation or 'its federation'}. {cause}".strip()
        )

    def start(
        self, deps: ClientDeps, dial_backs: DialBacks, is_clock_trusted: Callable[[], bool]
    ) -> None:
        """Connect and publish the log in the background. `stop` also stops `dial_backs`."""
        self._dial_backs = dial_backs
        self.clients = [
            FederationClient(target, self._server_name, deps, hello_timeout_s=self._hello_timeout_s)
            for target in self._targets
        ]
        # A restored region connects after it has replayed its log.
        if not self.log.is_replay_pending:
            self._connect()
        self.log.start(is_clock_trusted)
        self._key_exchange.start()

    async def stop(self) -> None:
        """End the session and all background work, without waiting for the federation."""
        # The replay of the log can still end below, and would then start the clients again.
        clients = self.clients
        self.clients = []
        for part in (*clients, self._dial_backs, self._key_exchange, self.log):
            if part is not None:
                await part.stop()

    async def close(self) -> None:
        """Close the channels. Calls that still use them fail."""
        await self.channels.close()

    def send(self, session_id: int, message: FromRegion) -> None:
        """Queue a message, unless that session has ended or belongs to another membership."""
        for client in self.clients:
            client.send(session_id, message)

    def disconnect(self, reason: IntertieError, session_id: int = 0) -> None:
        """Close a session, or for 0 the current one. The region then reconnects."""
        for client in self.clients:
            client.disconnect(reason, session_id)

    def rotate_log_key(self) -> str:
        """Replace the log key, and return the new vkey. Raises UNREACHABLE without a session."""
        # The old key is destroyed, and `server rejoin` needs a key that the federation knows.
        if self.clients and not self.is_connected:
            raise error(
                Reason.UNREACHABLE,
                "The log key cannot be rotated while the federation is unreachable.",
                remedy="Try again when `intertie status` shows the region's session.",
            )
        vkey = self.log.rotate_key()
        # The next hello announces the key.
        self.disconnect(error(Reason.UNREACHABLE, "The log key was rotated."))
        return vkey

    def _connect(self) -> None:
        for client in self.clients:
            client.start()

    async def _exchange_keys(self) -> int:
        if self.is_connected:
            await self.federation_keys.exchange()
        return 0


class Memberships:
    """The open memberships, the own one first. Partners come and go while the region runs."""

    def __init__(self, own: FederationMembership) -> None:
        self.own = own
        self._by_name = {OWN_FEDERATION: own}

    def __iter__(self) -> Iterator[FederationMembership]:
        return iter(tuple(self._by_name.values()))

    def get(self, federation: str) -> FederationMembership | None:
        """Return the membership in a partner or in `OWN_FEDERATION`, if it is open."""
        return self._by_name.get(federation)

    def of(self, project: str) -> FederationMembership:
        """Return the membership in the federation of a project. Raises as `require`."""
        return self.require(federation_of(project))

    def require(self, federation: str) -> FederationMembership:
        """Like `get`. Raises UNREACHABLE if the partner is gone, or its keys are missing."""
        if (membership := self.get(federation)) is None:
            raise error(Reason.UNREACHABLE, f"The region has no connection to {federation}.")
        return membership

    def add(self, membership: FederationMembership) -> None:
        """Add the membership in a partner."""
        assert membership.federation not in self._by_name, "a partner has one membership"
        self._by_name[membership.federation] = membership

    def remove(self, partner: str) -> None:
        """Remove the membership in a partner. The caller stops and closes it."""
        assert partner != OWN_FEDERATION, "the own membership stays"
        del self._by_name[partner]
