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
from federation.domain.regions.fleet import Timing
from federation.domain.regions.leases import PlannedStop
from intertie.errors import InfrastructureError, IntertieError, Reason, error
from intertie.etcd.claims import body_of
from intertie.model.federation_session import RegionHello
from intertie.ports import FencedError, ShardCommit
from intertie.twin.engine.host import Answered, Host, Make, Named
from intertie.twin.engine.network import End, Network, Stream
from intertie.twin.engine.recorder import Recorder
from intertie.twin.replicas.database import Database, Session
from intertie.twin.replicas.etcd import Etcd, EtcdClient
from intertie.twin.replicas.future import run
from intertie.twin.replicas.registration import Registration
from intertie.twin.services.federation import FederationPart

TTL_S = 3
"""TTL of the leader key."""
ASK_STORE_MS = 1_000
"""Interval at which the leader checks its epoch in the store, as in production."""
EXTEND_MS = 2_000
"""Maximum time that a graceful shutdown waits for lease extensions, as in production."""


@dataclass(eq=False, slots=True)
class _Passed:
    """A forwarded region session: the stream from the region and the stream to the leader."""

    region: Stream
    onward: Stream


class ReplicaPart(FederationPart):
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
        peers: "Mapping[str, ReplicaPart]",
    ) -> None:
        super().__init__(host, timing, recorder, is_shared=True)
        self.election = Election(host.name)
        self._network = network
        self._etcd = EtcdClient(etcd, host)
        self._peers = peers
        self._registration: Registration | None = None
        self._serves = False
        self._since_ms = 0
        self._passed: list[_Passed] = []
        host.storage = Session(database, host)
        host.fenced = self._over

    # --- Leader election ---

    def started(self) -> None:
        """Start as a standby."""
        self.election = Election(self.host.name)
        self._registration, self._serves = None, False
        self._next(Ready())

    def ended(self) -> None:
        """Close all sessions, including forwarded ones."""
        super().ended()
        for passed in list(self._passed):
            passed.region.close(1)

    def _next(self, event: Event) -> None:
        step = self.election.handle(event)
        match step:
            case ReadKey(after_ms=after_ms):
                self.host.later(after_ms, lambda: run(self._look(), self._next))
            case Campaign():
                self._seek()
            case Serve():
                self._serve()
            case StandBy():
                self.host.later(0, self._stand_by)

    async def _look(self) -> Event:
        try:
            holder = await self._etcd.get(KEY)
        except InfrastructureError:
            return EtcdUnreachable()
        return KeyRead(body_of(holder.value).decode() if holder is not None else "")

    def _seek(self) -> None:
        name, starts = self.host.name, self.host.starts

        def changed() -> None:
            if registration is not self._registration:
                return
            if registration.rival is not None:
                holder = body_of(registration.rival).decode()
                if self._serves:
                    self._over()
                else:
                    self._registration = None
                    self._next(Lost(holder))
            elif registration.is_held and not self._serves:
                self._next(Won())

        self._registration = registration = Registration(
            self.host,
            self._etcd,
            KEY,
            incarnation=f"{name}-{starts}",
            supersedes=[f"{name}-{n}" for n in range(starts)],
            ttl_s=TTL_S,
            changed=changed,
            body=name.encode(),
        )
        registration.start()

    def _serve(self) -> None:
        for passed in list(self._passed):
            passed.region.close(1)
        self._serves, self._since_ms = True, self._network.loop.now_ms
        self.host.serve()
        self.host.later(ASK_STORE_MS, self._ask_store)

    def _over(self) -> None:
        """Step down, because the store has fenced this replica or another one has the leader key."""
        if self._serves:
            self._serves = False
            self._next(Deposed(self._network.loop.now_ms - self._since_ms))

    def _stand_by(self) -> None:
        self.host.retire()
        self._let_go()
        self._next(Ready())

    def _let_go(self) -> None:
        registration, self._registration = self._registration, None
        if registration is not None:
            registration.close()

    def _ask_store(self) -> None:
        if not self._serves:
            return
        head = next(iter(self.host.heads), None)
        if self.host.drive.core is not None and head is not None:

            def answered(fault: Exception | None) -> None:
                now = next(iter(self.host.heads), None)
                if isinstance(fault, FencedError) and now is not None and now.epoch == head.epoch:
                    self._over()

            self.host.storage.commit([ShardCommit(head.shard, head.epoch, 0)], answered)
        self.host.later(ASK_STORE_MS, self._ask_store)

    # --- Requests ---

    def call(self, make: Make, answered: Answered, named: Named) -> None:
        """Handle a client request, or forward it to the leader."""
        if self._serves:
            self.take_call(make, answered, named)
            return
        owner = self._owner()
        if owner is None:
            answered(_no_owner())
            return
        network, life = self._network, self.host.life

        def back(answer: object) -> None:
            if network.connects(owner.host.name, self.host.name):
                network.loop.after(network.delay_ms, self.host.in_life, life, answered, answer)

        network.loop.after(network.delay_ms, owner.host.do, owner.take_call, make, back, named)

    def take_call(self, make: Make, answered: Answered, named: Named) -> None:
        """Handle a request without forwarding it. Fail it if this replica is not the leader."""
        if self._serves and self.host.drive.core is not None:
            self.host.ask(make, answered, named)
        else:
            answered(_no_owner())

    def _owner(self) -> "ReplicaPart | None":
        owner = self._peers.get(self.election.leader)
        if owner is None or not self._network.connects(self.host.name, owner.host.name):
            return None
        return owner

    # --- Sessions ---

    def accept(self, stream: Stream, hello: RegionHello) -> None:
        """Accept a region's session, or forward it to the leader."""
        if self._serves:
            self.take_link(stream, hello)
            return
        owner = self._owner()
        if owner is None or not owner.host.is_up:
            stream.close(1)
            return
        onward = Stream(
            self._network,
            End(self.host, lambda m: stream.send(1, m), lambda: self._break(passed), 10_000),
            End(owner.host, lambda m: owner.heard(onward, m), lambda: owner.closed(onward), 6_000),
        )
        passed = _Passed(stream, onward)
        self._passed.append(passed)
        self._network.loop.after(
            self._network.delay_ms, owner.host.do, owner.take_link, onward, hello
        )

    def take_link(self, stream: Stream, hello: RegionHello) -> None:
        """Accept a session without forwarding it. Close it if this replica is not the leader."""
        if self._serves and self.host.drive.core is not None:
            super().accept(stream, hello)
        else:
            stream.close(1)

    def heard(self, stream: Stream, message: object) -> None:
        """Handle or forward a region's message."""
        passed = self._passed_of(stream)
        if passed is not None:
            passed.onward.send(0, message)
        else:
            super().heard(stream, message)

    def closed(self, stream: Stream) -> None:
        """Handle the end of a region's session."""
        passed = self._passed_of(stream)
        if passed is not None:
            self._break(passed)
        else:
            super().closed(stream)

    def _passed_of(self, stream: Stream) -> _Passed | None:
        return next((passed for passed in self._passed if passed.region is stream), None)

    def _break(self, passed: _Passed) -> None:
        if passed in self._passed:
            self._passed.remove(passed)
            passed.onward.close(0)
            passed.region.close(1)

    # --- Graceful shutdown ---

    def stop(self) -> None:
        """Handle SIGTERM: extend the leases, stop serving, release the leader key and exit."""
        done: list[None] = []

        def end(_: object) -> None:
            if done:
                return
            done.append(None)
            self._serves = False
            self.host.retire()
            self._let_go()
            self.host.later(50, self.host.crash)

        if self._serves and self.host.drive.core is not None:
            self.host.later(EXTEND_MS, end, None)
            self.host.ask(lambda correlation_id: PlannedStop(correlation_id=correlation_id), end)
        else:
            end(None)


def _no_owner() -> IntertieError:
    return error(Reason.NOT_LEADER, "The federation has no leader at the moment.", remedy="Retry.")
