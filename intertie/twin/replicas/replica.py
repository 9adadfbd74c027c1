"""One of several federation replicas: it stands by, or owns the shards.

What `federation.replica` does, without a wire: the election is production code, and so are the
tenure of its key, the claims by which it is taken, and how shards are taken and left. Standing by,
it passes calls and the links of regions on to whoever has the key. Must not decide.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from federation.domain.election import (
    KEY,
    Beaten,
    Election,
    Event,
    Look,
    Overtaken,
    Ready,
    Seek,
    Seen,
    Serve,
    Silent,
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
from intertie.twin.parts.federation import FederationPart
from intertie.twin.parts.record import Recorder
from intertie.twin.replicas.database import Database, Session
from intertie.twin.replicas.etcd import Etcd, EtcdClient
from intertie.twin.replicas.later import run
from intertie.twin.replicas.registration import Registration

TTL_S = 3
"""How long the key outlives an owner that dies."""
ASK_STORE_MS = 1_000
"""As `federation.adapters.owning`: how often an owner asks the store whether it still is one."""
EXTEND_MS = 2_000
"""As there: how long a planned stop waits for longer leases."""


@dataclass(eq=False, slots=True)
class _Passed:
    """A region's link that is passed on: its stream to us, and ours to the owner."""

    region: Stream
    onward: Stream


class ReplicaPart(FederationPart):
    """See the module's text. `peers` are all replicas by name, this one among them."""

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

    # --- the election ----------------------------------------------------------------------------

    def started(self) -> None:
        """Stand by."""
        self.election = Election(self.host.name)
        self._registration, self._serves = None, False
        self._next(Ready())

    def ended(self) -> None:
        """All streams break."""
        super().ended()
        for passed in list(self._passed):
            passed.region.close(1)

    def _next(self, event: Event) -> None:
        step = self.election.handle(event)
        match step:
            case Look(after_ms=after_ms):
                self.host.later(after_ms, lambda: run(self._look(), self._next))
            case Seek():
                self._seek()
            case Serve():
                self._serve()
            case StandBy():
                self.host.later(0, self._stand_by)

    async def _look(self) -> Event:
        try:
            holder = await self._etcd.get(KEY)
        except InfrastructureError:
            return Silent()
        return Seen(body_of(holder.value).decode() if holder is not None else "")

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
                    self._next(Beaten(holder))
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
        """We serve no more: the store refuses us, or another replica has the key."""
        if self._serves:
            self._serves = False
            self._next(Overtaken(self._network.loop.now_ms - self._since_ms))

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

    # --- calls -----------------------------------------------------------------------------------

    def call(self, make: Make, answered: Answered, named: Named) -> None:
        """A client calls: answer, or pass it on to the owner."""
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
        """Answer a call; what was passed on to us is not passed on again."""
        if self._serves and self.host.drive.core is not None:
            self.host.ask(make, answered, named)
        else:
            answered(_no_owner())

    def _owner(self) -> "ReplicaPart | None":
        owner = self._peers.get(self.election.owner)
        if owner is None or not self._network.connects(self.host.name, owner.host.name):
            return None
        return owner

    # --- links -----------------------------------------------------------------------------------

    def accept(self, stream: Stream, hello: RegionHello) -> None:
        """A region dials: it is ours, or its link is passed on."""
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
        """Serve a region's link; what was passed on to us is not passed on again."""
        if self._serves and self.host.drive.core is not None:
            super().accept(stream, hello)
        else:
            stream.close(1)

    def heard(self, stream: Stream, message: object) -> None:
        """A region's message."""
        passed = self._passed_of(stream)
        if passed is not None:
            passed.onward.send(0, message)
        else:
            super().heard(stream, message)

    def closed(self, stream: Stream) -> None:
        """A region's stream ended."""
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

    # --- a planned stop --------------------------------------------------------------------------

    def stop(self) -> None:
        """SIGTERM: make leases longer, end what is served, give the key up, end."""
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
    return error(Reason.NOT_LEADER, "No replica owns the shards at the moment.", remedy="Retry.")
