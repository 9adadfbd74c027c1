"""A simulated federation replica, which is either the leader or a standby.

Replaces `federation.replica` and contains no decision logic: leader election, the etcd lease
session and shard ownership are production code. A standby forwards requests and region sessions to
the leader.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from federation.domain.election import (
    KEY,
    Campaign,
    Deposed,
    Election,
    EtcdUnreachable,
    Event,
    KeyRead,
    Lost,
    ReadKey,
    Ready,
    Serve,
    StandBy,
    Won,
)
from federation.domain.events import PlannedStop
from federation.domain.timing import Timing
from intertie.base.interfaces import FencedError
from intertie.errors import InfrastructureError, IntertieError, Reason, error
from serverlib.etcd.claims import body_of
from serverlib.model.federation_session import RegionHello
from serverlib.model.store import ShardCommit
from tests.simulator.engine.host import EventFactory, Host, IdempotencyKey, OnResponse
from tests.simulator.engine.network import Endpoint, Network, Stream
from tests.simulator.engine.recorder import Recorder
from tests.simulator.replicas.database import Database, SharedStorage
from tests.simulator.replicas.etcd import Etcd, EtcdClient
from tests.simulator.replicas.future import run_coroutine
from tests.simulator.replicas.registration import Registration
from tests.simulator.services.federation import FederationService

TTL_S = 3
"""TTL of the leader key."""
EPOCH_CHECK_MS = 1_000
"""Interval at which the leader checks its epoch in the store, as in production."""
EXTEND_MS = 2_000
"""Maximum time that a graceful shutdown waits for lease extensions, as in production."""


@dataclass(eq=False, slots=True)
class _ForwardedSession:
    """A forwarded region session: the stream from the region and the stream to the leader."""

    region: Stream
    upstream: Stream


class ReplicaService(FederationService):
    """A federation server with leader election. `peers` has all replicas by name, including this
    one.
    """

    def __init__(
        self,
        host: Host,
        timing: Timing,
        recorder: Recorder,
        network: Network,
        etcd: Etcd,
        database: Database,
        peers: "Mapping[str, ReplicaService]",
    ) -> None:
        super().__init__(host, timing, recorder, is_shared=True)
        self.election = Election(host.name)
        self._network = network
        self._etcd = EtcdClient(etcd, host)
        self._peers = peers
        self._registration: Registration | None = None
        self._is_leader = False
        self._since_ms = 0
        self._forwarded: list[_ForwardedSession] = []
        host.storage = SharedStorage(database, host)
        host.on_fenced = self._step_down

    # --- Leader election -------------------------------------------------------------------------

    def on_start(self) -> None:
        """Start as a standby."""
        self.election = Election(self.host.name)
        self._registration, self._is_leader = None, False
        self._advance(Ready())

    def on_stop(self) -> None:
        """Close all sessions, including forwarded ones."""
        super().on_stop()
        for forwarded in list(self._forwarded):
            forwarded.region.close(1)

    def _advance(self, event: Event) -> None:
        step = self.election.handle(event)
        match step:
            case ReadKey(after_ms=after_ms):
                self.host.call_later(
                    after_ms, lambda: run_coroutine(self._read_leader(), self._advance)
                )
            case Campaign():
                self._campaign()
            case Serve():
                self._serve()
            case StandBy():
                self.host.call_later(0, self._stand_by)

    async def _read_leader(self) -> Event:
        try:
            holder = await self._etcd.get(KEY)
        except InfrastructureError:
            return EtcdUnreachable()
        return KeyRead(body_of(holder.value).decode() if holder is not None else "")

    def _campaign(self) -> None:
        name, starts = self.host.name, self.host.start_count

        def on_change() -> None:
            if registration is not self._registration:
                return
            if registration.rival is not None:
                holder = body_of(registration.rival).decode()
                if self._is_leader:
                    self._step_down()
                else:
                    self._registration = None
                    self._advance(Lost(holder))
            elif registration.is_held and not self._is_leader:
                self._advance(Won())

        self._registration = registration = Registration(
            self.host,
            self._etcd,
            KEY,
            incarnation=f"{name}-{starts}",
            supersedes=[f"{name}-{n}" for n in range(starts)],
            ttl_s=TTL_S,
            on_change=on_change,
            body=name.encode(),
        )
        registration.start()

    def _serve(self) -> None:
        for forwarded in list(self._forwarded):
            forwarded.region.close(1)
        self._is_leader, self._since_ms = True, self._network.loop.now_ms
        self.host.serve()
        self.host.call_later(EPOCH_CHECK_MS, self._check_epoch)

    def _step_down(self) -> None:
        """Step down after being fenced by the store or losing the leader key."""
        if self._is_leader:
            self._is_leader = False
            self._advance(Deposed(self._network.loop.now_ms - self._since_ms))

    def _stand_by(self) -> None:
        self.host.stop_serving()
        self._release_key()
        self._advance(Ready())

    def _release_key(self) -> None:
        registration, self._registration = self._registration, None
        if registration is not None:
            registration.close()

    def _check_epoch(self) -> None:
        if not self._is_leader:
            return
        head = next(iter(self.host.heads), None)
        if self.host.runtime.core is not None and head is not None:

            def on_response(error: Exception | None) -> None:
                current = next(iter(self.host.heads), None)
                if (
                    isinstance(error, FencedError)
                    and current is not None
                    and current.epoch == head.epoch
                ):
                    self._step_down()

            self.host.storage.commit([ShardCommit(head.shard, head.epoch, 0)], on_response)
        self.host.call_later(EPOCH_CHECK_MS, self._check_epoch)

    # --- Requests --------------------------------------------------------------------------------

    def handle_request(
        self, make_event: EventFactory, on_response: OnResponse, idempotency_key: IdempotencyKey
    ) -> None:
        """Handle a client request, or forward it to the leader."""
        if self._is_leader:
            self.handle_locally(make_event, on_response, idempotency_key)
            return
        leader = self._leader()
        if leader is None:
            on_response(_no_leader_error())
            return
        network, incarnation = self._network, self.host.incarnation

        def relay(response: object) -> None:
            if network.is_reachable(leader.host.name, self.host.name):
                network.loop.after(
                    network.delay_ms, self.host.call_if_current, incarnation, on_response, response
                )

        network.loop.after(
            network.delay_ms,
            leader.host.call,
            leader.handle_locally,
            make_event,
            relay,
            idempotency_key,
        )

    def handle_locally(
        self, make_event: EventFactory, on_response: OnResponse, idempotency_key: IdempotencyKey
    ) -> None:
        """Handle a request without forwarding it. Fail it if this replica is not the leader."""
        if self._is_leader and self.host.runtime.core is not None:
            self.host.request(make_event, on_response, idempotency_key)
        else:
            on_response(_no_leader_error())

    def _leader(self) -> "ReplicaService | None":
        leader = self._peers.get(self.election.leader)
        if leader is None or not self._network.is_reachable(self.host.name, leader.host.name):
            return None
        return leader

    # --- Sessions --------------------------------------------------------------------------------

    def accept(self, stream: Stream, hello: RegionHello) -> None:
        """Accept a region's session, or forward it to the leader."""
        if self._is_leader:
            self.accept_locally(stream, hello)
            return
        leader = self._leader()
        if leader is None or not leader.host.is_up:
            stream.close(1)
            return
        upstream = Stream(
            self._network,
            Endpoint(
                self.host,
                lambda m: stream.send(1, m),
                lambda: self._close_forwarded(forwarded),
                10_000,
            ),
            Endpoint(
                leader.host,
                lambda m: leader.on_message(upstream, m),
                lambda: leader.on_close(upstream),
                6_000,
            ),
        )
        forwarded = _ForwardedSession(stream, upstream)
        self._forwarded.append(forwarded)
        self._network.loop.after(
            self._network.delay_ms, leader.host.call, leader.accept_locally, upstream, hello
        )

    def accept_locally(self, stream: Stream, hello: RegionHello) -> None:
        """Accept a session without forwarding it. Close it if this replica is not the leader."""
        if self._is_leader and self.host.runtime.core is not None:
            super().accept(stream, hello)
        else:
            stream.close(1)

    def on_message(self, stream: Stream, message: object) -> None:
        """Handle or forward a region's message."""
        forwarded = self._find_forwarded(stream)
        if forwarded is not None:
            forwarded.upstream.send(0, message)
        else:
            super().on_message(stream, message)

    def on_close(self, stream: Stream) -> None:
        """Handle the end of a region's session."""
        forwarded = self._find_forwarded(stream)
        if forwarded is not None:
            self._close_forwarded(forwarded)
        else:
            super().on_close(stream)

    def _find_forwarded(self, stream: Stream) -> _ForwardedSession | None:
        return next(
            (forwarded for forwarded in self._forwarded if forwarded.region is stream), None
        )

    def _close_forwarded(self, forwarded: _ForwardedSession) -> None:
        if forwarded in self._forwarded:
            self._forwarded.remove(forwarded)
            forwarded.upstream.close(0)
            forwarded.region.close(1)

    # --- Graceful shutdown -----------------------------------------------------------------------

    def stop(self) -> None:
        """Handle SIGTERM: extend the leases, stop serving, release the leader key and exit."""
        done: list[None] = []

        def finish(_: object) -> None:
            if done:
                return
            done.append(None)
            self._is_leader = False
            self.host.stop_serving()
            self._release_key()
            self.host.call_later(50, self.host.crash)

        if self._is_leader and self.host.runtime.core is not None:
            self.host.call_later(EXTEND_MS, finish, None)
            self.host.request(
                lambda correlation_id: PlannedStop(correlation_id=correlation_id), finish
            )
        else:
            finish(None)


def _no_leader_error() -> IntertieError:
    return error(Reason.NOT_LEADER, "The federation has no leader at the moment.", remedy="Retry.")
