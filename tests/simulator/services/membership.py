"""A simulated region's membership in one federation: its session, its copies and its log's mirror.

It connects, renews the lease and decodes assignments, and contains no decision logic. Pending usage
records are never appended to a metering log: they stay in the store, where the checkers read them.
"""

import json
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Protocol, cast

from intertie.base.values import changed
from intertie.billing.metering.grant import SignedGrant
from intertie.errors import IntertieError
from intertie.model.features import declared_features
from intertie.model.gateway import Gateway
from intertie.model.partners import OWN_FEDERATION
from intertie.model.pool import Summary
from intertie.rules.residency import Policy
from regional.adapters.resync import resync_page
from regional.domain.bulkhead import internal_refusal
from regional.domain.core import RegionCore
from regional.domain.events import (
    Assigned,
    FederationConnected,
    FederationDisconnected,
    FederationMessage,
    ImportEnded,
    ImportProgressed,
    LogReplayed,
    PolicyReceived,
    RenewalSent,
)
from regional.domain.rows import (
    DONE,
    GRANT,
    PARTNER,
    PENDING,
    RUN,
    federation_of_pending,
)
from regional.domain.runs.gangs import build_update
from regional.domain.runs.run import RegionRank, key_of
from serverlib.model.copies import CopyRequest, ReleaseCopy
from serverlib.model.federation_session import (
    FederationHello,
    FromRegion,
    LeaseGrant,
    LeaseRenew,
    RegionHello,
    ResyncPage,
    ResyncRequest,
    ResyncRun,
)
from serverlib.model.store import Store
from tests.simulator.engine.disk import Disk, DiskReader
from tests.simulator.engine.history import MessageRefused, MessageSent
from tests.simulator.engine.host import Host
from tests.simulator.engine.network import Endpoint, Network, Stream
from tests.simulator.engine.recorder import Recorder
from tests.simulator.replicas.future import run_coroutine
from tests.simulator.services.copies import SimulatedHolder
from tests.simulator.services.edge import SimulatedEdge
from tests.simulator.services.federation import FEDERATION
from tests.simulator.services.files import SimulatedFiles
from tests.simulator.services.messages import VerifiedAssignment

if TYPE_CHECKING:
    from tests.simulator.services.region import RegionService

MIN_BACKOFF_MS, MAX_BACKOFF_MS = 200, 1_000
RENEWALS = 6
GATEWAY = Gateway(address="gateway.example:443", trust_pem="")
RESYNC_PAGE_SIZE = 3
"""Runs per resync page. It is small so that many events happen between pages."""


class Replica(Protocol):
    """A federation server that a region can connect to."""

    host: Host

    def accept(self, stream: Stream, hello: RegionHello) -> None:
        """Handle a new session."""
        ...

    def on_message(self, stream: Stream, message: object) -> None:
        """Handle a message from the region."""
        ...

    def on_close(self, stream: Stream) -> None:
        """Handle the end of the session."""
        ...


class SimulatedMembership:
    """A region as one federation knows it.

    Args:
        service: The region's server.
        region: The ID that the region has in this federation.
        network: This federation's network, in which `region` is the name of the region's host.
        replicas: This federation's servers.
        recorder: This federation's history.
        federation: What the region calls this federation.
    """

    def __init__(
        self,
        service: "RegionService",
        region: str,
        network: Network,
        replicas: Sequence[Replica],
        recorder: Recorder,
        federation: str = OWN_FEDERATION,
    ) -> None:
        self.service = service
        self.host = service.host
        self.region = region
        self.federation = federation
        self._network = network
        self._replicas = replicas
        self._replica_index = 0
        self._recorder = recorder
        self._stream: Stream | None = None
        self.session_id = 0
        self._seq = 0
        self._renew_ms = 1_000.0
        self._renewing = 0
        self._backoff_ms = MIN_BACKOFF_MS
        self._replayed_core: RegionCore | None = None
        self._policy: PolicyReceived | None = None
        self.edge: SimulatedEdge | None = None
        """Set in a region that serves several federations."""
        self.peers: Mapping[str, SimulatedMembership] = {}
        """All regions of this federation, by ID."""
        self.has_copies = False
        self.refusal = ""
        """If set, the reason with which it refuses every assignment."""
        self.files = SimulatedFiles(region, recorder)
        self.copies = SimulatedHolder(
            self.host, self.files, self._files_of, self.send_to_federation
        )
        self.mirrored = 0
        """Number of metering records in the mirror: those written before the last lease grant."""
        self.fetched: Sequence[bytes] = ()
        """Metering records that are in the mirror but not in the restored backup."""

    @property
    def is_connected(self) -> bool:
        """Whether it has a session with the federation."""
        return bool(self.session_id)

    @property
    def is_member(self) -> bool:
        """Whether the region's store has this membership."""
        if self.federation == OWN_FEDERATION:
            return True
        return self.host.disk.get(PARTNER, self.federation) is not None

    def start(self) -> None:
        """Start connecting, in a process that has just started."""
        self._seq = self._renewing = 0
        self._backoff_ms = MIN_BACKOFF_MS
        self.host.call_later(50 * self.host.rng.random(), self._connect)

    def close(self) -> None:
        """Close the session, if there is one."""
        if self._stream is not None:
            self._stream.close(0)

    def records(self, disk: Disk) -> list[tuple[str, object]]:
        """Return this federation's metering records in a store, in the order of their commits."""
        rows = disk.rows.get(PENDING, {}).items()
        return [row for row in rows if federation_of_pending(row[0]) == self.federation]

    def publish_policy(self, revision: int, policy: Policy) -> None:
        """Give the region a residency policy, now and at the start of each later session."""
        self._policy = PolicyReceived(revision=revision, policy=policy, federation=self.federation)
        self._recorder.add(
            MessageSent(self._recorder.now_ms, FEDERATION, self.region, self._policy)
        )
        if self.is_connected:
            self.host.call(self.host.push, self._policy)

    # --- Session ---------------------------------------------------------------------------------

    def switch_replicas(self, replicas: Sequence[Replica]) -> Sequence[Replica]:
        """Reconnect to a different list of replicas. Return the previous list."""
        before, self._replicas = self._replicas, replicas
        self.close()
        return before

    @property
    def _federation(self) -> Replica:
        """The current replica. The region moves to the next one after each connection failure."""
        return self._replicas[self._replica_index % len(self._replicas)]

    def _connect(self) -> None:
        host, federation = self.host, self._federation
        if self._stream is not None:
            return
        is_reachable = self._network.is_reachable(self.region, federation.host.name)
        is_running = federation.host.is_up and not federation.host.is_frozen
        core = host.runtime.core
        is_member = isinstance(core, RegionCore) and core.sessions.is_member(self.federation)
        if not isinstance(core, RegionCore) or not (is_member and is_reachable and is_running):
            self._reconnect_later()
            return
        stream = Stream(
            self._network,
            Endpoint(host, self._on_message, self._on_close, 10_000, alias=self.region),
            Endpoint(
                federation.host,
                lambda m: federation.on_message(stream, m),
                lambda: federation.on_close(stream),
                6_000,
            ),
        )
        self._stream, self.session_id = stream, 0
        has_gateway = self.has_copies and self.federation == OWN_FEDERATION
        hello = RegionHello(
            region=self.region,
            incarnation=self.service.incarnation,
            jurisdiction=self.service.jurisdiction,
            software="1",
            protocol_min=1,
            protocol_max=1,
            high_water=core.sessions.get(self.federation).high_water,
            copy_bytes=1 << 30 if self.has_copies else None,
            gateway=GATEWAY if has_gateway else None,
            features=declared_features(),
            only_lends=self.federation != OWN_FEDERATION,
        )
        self._network.loop.after(
            self._network.delay_ms, federation.host.call, federation.accept, stream, hello
        )

    def _reconnect_later(self) -> None:
        self._replica_index += 1
        self.host.call_later(self._backoff_ms * (0.5 + self.host.rng.random() / 2), self._connect)
        self._backoff_ms = min(self._backoff_ms * 2, MAX_BACKOFF_MS)

    def _on_close(self) -> None:
        session_id, self._stream, self.session_id = self.session_id, None, 0
        self.copies.stop()
        if not self.host.is_up:
            return
        if session_id:
            self._backoff_ms = MIN_BACKOFF_MS
            self.host.push(FederationDisconnected(session_id=session_id))
        self._reconnect_later()

    def _on_message(self, message: object) -> None:
        host = self.host
        if self.edge is not None and not isinstance(message, CopyRequest | ReleaseCopy):
            message = self.edge.incoming(message)  # Simulated files keep the federation's names.
        match message:
            case FederationHello():
                self.session_id = self.service.next_session_id()
                host.push(
                    FederationConnected(
                        session_id=self.session_id,
                        replica=message.replica,
                        generation=message.generation,
                        shard_epoch=message.shard_epoch,
                        federation=self.federation,
                    )
                )
                if self._policy is not None:
                    host.push(self._policy)
            case _ if not self.session_id:
                return
            case VerifiedAssignment() if self.refusal:
                refused = internal_refusal(self.session_id, message.assignment)
                host.push(changed(refused, reason=self.refusal))
            case VerifiedAssignment():
                host.push(
                    Assigned(
                        session_id=self.session_id,
                        assignment=message.assignment,
                        spec=message.spec,
                        budget_ms=message.budget_ms,
                        grant_sha256=message.grant_sha256,
                        signed=SignedGrant(message.grant, 0, (), b""),
                    )
                )
            case CopyRequest() | ReleaseCopy():
                self.copies.serve(message)
            case ResyncRequest() if self.edge is not None:
                page = resync_page(cast(Store, DiskReader(host.disk)), message, self.federation)
                run_coroutine(page, self._send_translated)
            case ResyncRequest():
                self.send_to_federation(self._resync_page(message.page))
            case _:
                if isinstance(message, LeaseGrant) and message.lease_ms > 0:
                    self._renew_ms = max(100.0, message.lease_ms / RENEWALS)
                    self._sync_mirror()
                host.push(
                    FederationMessage(session_id=self.session_id, message=message)  # type: ignore[arg-type] # the federation sends only those
                )

    def _sync_mirror(self) -> None:
        """Push the metering log to the mirror. After a restore, replay the mirror's records."""
        self.mirrored = len(self.records(self.host.disk))
        core = self.host.runtime.core
        if (
            not isinstance(core, RegionCore)
            or not core.restore.is_restoring(self.federation)
            or core.restore.is_replayed(self.federation)
        ):
            return
        if self._replayed_core is core:
            return
        self._replayed_core, replay = core, core.log_replay(self.federation)
        for body in self.fetched:
            replay.add(json.loads(body))
        self.host.push(
            LogReplayed(
                correlation_id=0,
                known_runs=replay.known_runs(),
                unknown_runs=replay.unknown_runs(),
                metered_until_ms=replay.metered_until_ms,
                federation=self.federation,
            )
        )

    def _resync_page(self, page: str) -> ResyncPage:
        """Return a page of open and closed guest runs. `page` is the previous page's last key."""
        disk = self.host.disk
        stored = {r.key: r.value for r in disk.load((DONE, RUN)) if isinstance(r.value, RegionRank)}
        grants = [row for row in disk.load((GRANT,)) if row.key > page][:RESYNC_PAGE_SIZE]
        runs = []
        for row in grants:
            assert isinstance(row.value, SignedGrant), "unexpected row type"
            head = stored[row.key]
            ranks = [
                stored[key_of(head.task, head.token.epoch, n)] for n in range(head.resources.nodes)
            ]
            runs.append(
                ResyncRun(
                    update=build_update(ranks),
                    variant=head.request.variant,
                    at_home=head.request.at_home,
                    reclaimable=head.request.reclaimable,
                    default_on_disconnect=head.request.default_on_disconnect,
                    grant=row.value.grant,
                )
            )
        return ResyncPage(page=page, runs=tuple(runs), next=grants[-1].key if grants else "")

    def _renew(self, session_id: int) -> None:
        if session_id != self.session_id or self._stream is None:
            return
        self._seq += 1
        sent_ns = self.host.clock.boot_ns
        self.host.push(RenewalSent(seq=self._seq, sent_ns=sent_ns, federation=self.federation))
        self.send_to_federation(LeaseRenew(seq=self._seq))
        self.host.call_later(self._renew_ms, self._renew, session_id)

    def send_to_federation(self, message: FromRegion) -> None:
        """Send a message on the current session, if there is one."""
        if self._stream is not None:
            recorder = self._recorder
            recorder.add(
                MessageSent(recorder.now_ms, self.region, self._federation.host.name, message)
            )
            self._stream.send(0, message)

    def send_from_core(self, message: FromRegion) -> None:
        """Send a message of the core. The first summary of a session starts the renewals."""
        self._send_translated(message)
        if isinstance(message, Summary) and self.session_id != self._renewing:
            self._renewing = self.session_id  # All runs are reported before the summary.
            self._renew(self.session_id)

    def _send_translated(self, message: FromRegion) -> None:
        try:
            self.send_to_federation(self.edge.outgoing(message) if self.edge else message)
        except IntertieError as error:
            refused = MessageRefused(self._recorder.now_ms, self.region, message, error.message)
            self._recorder.add(refused)

    # --- Data ------------------------------------------------------------------------------------

    def _files_of(self, region: str) -> SimulatedFiles | None:
        """Return the files of a region, if it is up and reachable."""
        source = self.peers[region]
        can_read = source.host.is_up and self._network.is_reachable(self.region, region)
        return source.files if can_read and source.is_member else None

    def import_checkpoint(self, run: RegionRank) -> None:
        """Fetch a checkpoint if its region is up and reachable. The core repeats its request."""
        origin = run.request.checkpoint_origin
        assert origin is not None, "the checkpoint has an origin"
        assert run.checkpoint is not None, "the run has a checkpoint"
        if self._files_of(origin.region) is not None:
            self.host.push(ImportEnded(key=run.key, snapshot=run.checkpoint.snapshots[0]))
        else:
            self.host.push(ImportProgressed(key=run.key, problem=f"{origin.region} is unreachable"))
