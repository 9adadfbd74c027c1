"""The region's side of its links to agents: who is attached, orders to them, lost nodes.

A node unreachable loses nothing by silence alone. `move` runs stop themselves when their lease is
over, and only then may they start elsewhere; the others wait for the node, for proof of death
(another boot of its machine, or a supervisor that began again), or for an operator.
"""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from typing import TYPE_CHECKING

from intertie.capability.derive import NodeHistory, derive_tags
from intertie.model.agent_session import (
    AckRun,
    AgentLease,
    AgentRunUpdate,
    AgentWelcome,
    CheckpointOffer,
    FromRegionToAgent,
    Heartbeat,
    StopRun,
    UsageSample,
)
from intertie.model.states import RUN_TRANSITIONS, Outcome, RunState
from intertie.model.token import Token
from intertie.values import changed
from regional.domain.events import NodeConnected, NodeDisconnected, NodeMessage, RejectNode, ToNode
from regional.domain.nodes.fencing import is_dead, life_of
from regional.domain.nodes.monitor import tell_return, tell_silence
from regional.domain.nodes.pool import Node
from regional.domain.runs import run as lifecycle
from regional.domain.runs import usage
from regional.domain.runs.commands import start_command, stop_command
from regional.domain.runs.rendezvous import meeting_place
from regional.domain.runs.run import RegionRun, StopRequest, key_of

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

MS = 1_000_000
_HOUR_NS = 3_600_000 * MS


class NodeController:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        self._due: int | None = None
        self._silent: set[str] = set()
        self._unsent: dict[str, Token] = {}

    @property
    def deadline(self) -> int | None:
        """When the next silence becomes news, as boot_ns."""
        return self._due

    def watch_silence_from_start(self) -> None:
        """After a restart: nodes that hold runs and have not attached yet are silent."""
        self._silent = {node for node, held in self._core.held.items() if held.runs}
        self._schedule()

    # --- orders ----------------------------------------------------------------------------------

    def start(self, run: RegionRun, places: Sequence[tuple[str, tuple[int, ...]]]) -> None:
        """Place the ranks of a run on nodes, each with its devices: all of them or none.

        Durable first, with the placement records; then they are sent.
        """
        core = self._core
        ranks = core.ranks(run)
        assert len(ranks) == len(places) == run.resources.nodes, (
            "a rank has a node, a node one rank"
        )
        rulings = []
        for node, _ in places:
            assert core.nodes[node].is_schedulable, "on a node that answers, owing nothing"
            place = core.nodes[node].hello.site or core.site.jurisdiction
            ruling = core.residency.ruling(run.spec, place, run.places)
            if not ruling.allowed:  # a node refines the place of its region
                core.residency.send_back(run, ruling)
                return
            rulings.append((place, ruling))
        master = meeting_place(core, run, places[0][0])
        for rank, (node, devices), (place, ruling) in zip(ranks, places, rulings, strict=True):
            after = lifecycle.placed(
                rank,
                node,
                life_of(core.nodes[node].hello),
                devices,
                core.now,
                machine=core.nodes[node].hello.machine,
                metered_ms=core.held_by(node).metered_until_ms,
                master=master,
            )
            policy_sha256 = core.residency.policy.sha256
            body = usage.placement_body(after, core.site.region, place, policy_sha256, ruling)
            core.change(rank, after, [body])
        core.session.tell(run)
        for rank in core.ranks(run):
            self._send_start(rank)

    def stop(self, run: RegionRun, order: StopRequest) -> RegionRun:
        """Stop a run with all its ranks; returns one that still lives, if there is one."""
        live = [rank for rank in self._core.ranks(run) if rank.is_live]
        assert live, "an ended run is not stopped"
        after = [self.stop_rank(rank, order) for rank in live]
        return next((rank for rank in after if rank.is_live), after[0])

    def stop_rank(self, run: RegionRun, order: StopRequest) -> RegionRun:
        """Stop one rank: at once if no node has it, else by its node.

        The first order stands, but for one after which it would begin again; a later one may leave
        it less time.
        """
        core = self._core
        assert run.is_live, "an ended run is not stopped"
        if run.state is RunState.QUEUED:
            after = lifecycle.ended(
                run,
                order.outcome,
                core.now.utc_ms,
                cause=order.cause,
                message=order.reason,
                follows=order.caused_by_rank,
            )
            core.assignments.finish(after)
            return after
        if run.stop is None or (run.stop.requeue and not order.requeue):
            awaited = self._awaited(run)
            after = lifecycle.moved(run, RunState.STOPPING, stop=order, message=awaited)
            core.change(run, after)
            core.session.tell(after)
            run = after
        elif 0 <= order.notice_ms < stop_command(run, core.timing.notice_ms).notice_ms:
            hastened = changed(run.stop, notice_ms=order.notice_ms)
            after = lifecycle.moved(run, run.state, stop=hastened)
            core.change(run, after)
            run = after
        self._send_stop(run)
        return run

    def _awaited(self, run: RegionRun) -> str:
        """What a run that is being stopped waits for, if its node does not hear the order."""
        node = self._core.nodes.get(run.node)
        if node is not None and node.session_id:
            return ""
        end = "its lease is over" if run.is_move else "it is known to be dead"
        return f"{run.node} is unreachable and may still run it, until it answers or {end}"

    def _tell_awaited(self, node: str) -> None:
        """A node came or went: what the runs on it that are being stopped wait for."""
        for run in list(self._core.held_by(node).runs.values()):
            awaited = self._awaited(run)
            if run.stop is not None and run.message != awaited:
                after = lifecycle.moved(run, run.state, message=awaited)
                self._core.change(run, after)
                self._core.session.tell(after)

    def _send_start(self, run: RegionRun) -> None:
        self.send(run.node, start_command(run, self._lease_ms(run), self._core.residency.paths))

    def _start_again(self, run: RegionRun) -> None:
        """Its node has not got the order: now, or when the federation has granted a lease."""
        node = self._core.nodes.get(run.node)
        if not self._core.session.may_begin(run):
            self._unsent[run.key] = run.token
        elif node is not None and node.session_id:
            self._send_start(self._core.fencing.entrust(run, node.hello))

    def send_unsent(self) -> None:
        """A lease has come, and before it word of all that was replaced."""
        unsent, self._unsent = self._unsent, {}
        for key, token in unsent.items():
            run = self._core.runs.get(key)
            if run is None or run.token != token or run.has_started:
                continue
            if run.node and run.is_live and run.stop is None:
                self._start_again(run)

    def _send_stop(self, run: RegionRun) -> None:
        self.send(run.node, stop_command(run, self._core.timing.notice_ms))

    def _lease_ms(self, run: RegionRun | None = None) -> int:
        """min(agent lease, what remains of the federation's), for `move` runs (safety.md)."""
        if run is not None and not run.is_move:
            return 0
        return min(self._core.timing.agent_lease_ms, self._core.session.lease_left_ms())

    # --- links -----------------------------------------------------------------------------------

    def link_event(self, event: NodeConnected | NodeDisconnected) -> None:
        """An agent came or went."""
        if isinstance(event, NodeConnected):
            self._up(event)
        else:
            self._down(event)
        self._schedule()

    def _up(self, event: NodeConnected) -> None:
        core, hello = self._core, event.hello
        hidden = core.fencing.out_of_sight(hello)
        if hidden:
            core.emit(RejectNode(node=hello.node, session_id=event.session_id, run=hidden[0].task))
            return
        before = core.nodes.get(hello.node)
        granted = before.granted_ns if before is not None else core.started_ns
        since_ns = before.since_ns if before is not None else core.now.boot_ns
        faults = before.faults + before.unknown if before is not None else 0
        history = NodeHistory(hours=(core.now.boot_ns - since_ns) / _HOUR_NS, failures=faults)
        node = Node(
            hello,
            event.session_id,
            granted,
            core.held_by(hello.node),
            last_seen_ns=core.now.boot_ns,
            last_seen_ms=core.now.utc_ms,
            since_ns=since_ns,
            faults=faults,
            tags=derive_tags(hello.capability, history, core.site.declared),
            quarantined=core.quarantine.of(hello.node) is not None,
        )
        core.nodes[hello.node] = node
        core.know(node.id)
        core.leases.begin()
        core.lender.attached()
        unfenced = core.fencing.attached(hello)
        core.removal.attached(node)
        self._silent.discard(hello.node)
        self.send(
            hello.node,
            AgentWelcome(
                region=core.site.region,
                incarnation=core.site.incarnation,
                software=core.site.software,
                protocol=1,
                heartbeat_ms=core.timing.heartbeat_every_ms,
                jurisdiction=core.site.jurisdiction,
                kill_ms=core.timing.kill_ms,
                delta_ms=core.timing.delta_ms,
            ),
        )
        core.restore.attached(node)
        self._adopt(node)
        tell_return(core, node.id)
        self._tell_awaited(node.id)
        for run in unfenced:
            self._ask_after(run)
        core.scheduling.freed()

    def _adopt(self, node: Node) -> None:
        """Compare what the node holds with what it should hold (restart re-adopts)."""
        listed = {(r.task, r.token): r.state for r in node.hello.runs}
        lacking = {(r.task, r.token) for r in node.hello.runs if r.needs_start_command}
        for run in list(node.allocation.runs.values()):
            if (state := listed.pop((run.task, run.token), None)) is not None:
                self._core.fencing.locate(run, node.hello, state)
                if (run.task, run.token) in lacking:
                    self._send_start(run)  # it has the process: that goes on, or its end is told
                if run.stop is not None:
                    self._send_stop(run)
            elif self._core.restore.holds(run):
                continue  # it may have ended since our copy was made
            elif not run.has_started and run.stop is None:
                self._start_again(run)
            elif not run.has_started:
                self._send_stop(run)  # its order may still wait for the node's disk
            elif run.life != life_of(node.hello) and is_dead(run, node.hello):
                self._core.ends.lost(run, "its node began again without it")
            elif run.unkillable:
                continue  # that the node has forgotten it says nothing
            else:
                self._ask_after(run)
        node.unclear = self._core.restore.in_progress and bool(listed)
        for (task, token), state in listed.items():
            self._not_ours(node.id, task, token, state)

    def _ask_after(self, run: RegionRun) -> None:
        """The supervisor that started it still lives, but does not list it: that is no proof of
        death.

        A node answers a stop of what it does not have by an ENDED update with `lost` as evidence.
        """
        order = StopRun(
            task=run.task,
            token=run.token,
            outcome=Outcome.LOST,
            reason="the node does not list it",
            notice_ms=0,
        )
        self.send(run.node, order)

    def _down(self, event: NodeDisconnected) -> None:
        node = self._core.nodes.get(event.node)
        if node is not None and node.session_id == event.session_id:
            node.session_id, node.lost_ns = 0, node.last_seen_ns
            self._silent.add(node.id)
            self._tell_awaited(node.id)

    def heard(self, event: NodeMessage) -> None:
        """A message of a node, by its present link only."""
        node = self._core.nodes.get(event.node)
        if node is None or node.session_id != event.session_id:
            return
        node.last_seen_ns, node.last_seen_ms = self._core.now.boot_ns, self._core.now.utc_ms
        match event.message:
            case Heartbeat(seq=seq):
                self._renew(node, seq)
            case AgentRunUpdate() as update:
                self._updated(node, update)
            case UsageSample() as sample:
                self._core.progress.sampled(node, sample)
            case CheckpointOffer() as offer:
                self._core.progress.offered(node, offer)
            case _:
                raise AssertionError(f"a {type(event.message).__name__} is not for the core")

    def _renew(self, node: Node, seq: int) -> None:
        """Renew a node's lease, but not over what was given up while it was away.

        A lease would let it live again, or begin. So it is stopped once more, until the node says
        that it is dead: the first order may be lost, or come after the lease.
        """
        left = [
            run
            for run in self._core.held_by(node.id).unfenced.values()
            if (run.is_move or not run.has_started) and not run.unkillable
        ]
        for run in left:
            self._not_ours(node.id, run.task, run.token, run.state)
        if not left:
            node.granted_ns = self._core.now.boot_ns
            self.send(node.id, AgentLease(seq=seq, lease_ms=self._lease_ms()))

    # --- what nodes say of runs ------------------------------------------------------------------

    def run_of(self, node: Node, task: str, token: Token) -> RegionRun | None:
        """The run, if this node acts for it under the present token (I4)."""
        head = self._core.runs.get(key_of(task, token.epoch))
        ranks = self._core.ranks(head) if head is not None else ()
        return next((run for run in ranks if run.node == node.id and run.token == token), None)

    def _updated(self, node: Node, update: AgentRunUpdate) -> None:
        self._core.fencing.heard(node.id, update)
        self._core.doubts.heard(node, update)
        if self._core.removal.heard(node, update):
            return
        run = self.run_of(node, update.task, update.token)
        if run is None or not run.is_live:
            self._not_ours(node.id, update.task, update.token, update.state)
            return
        if update.state is RunState.ENDED:
            self._core.ends.told(run, update)
            return
        state = RunState.STOPPING if run.stop is not None else update.state
        has_started = bool(update.started_ms) and not run.started_ms
        unkillable = run.unkillable or bool(update.evidence.get("unkillable"))
        is_news = has_started or unkillable != run.unkillable
        if (state is run.state or not may_run(run.state, state)) and not is_news:
            return
        after = lifecycle.moved(
            run,
            state if may_run(run.state, state) else run.state,
            started_ms=run.started_ms or update.started_ms,
            resumed_step=update.resumed_step or run.resumed_step,
            unkillable=unkillable,
            staging_ms=lifecycle.placement_age_ms(run, self._core.now)
            if has_started
            else run.staging_ms,
        )
        self._core.change(run, after)
        self._core.session.tell(after)

    def _not_ours(self, node: str, task: str, token: Token, state: RunState) -> None:
        """What a node holds and should not: it forgets it, or stops it."""
        if self._core.restore.in_progress:
            return  # it may be ours, and younger than our copy
        if state is RunState.ENDED:
            self.send(node, AckRun(task=task, token=token))
            return
        stop = StopRun(
            task=task,
            token=token,
            outcome=Outcome.SUPERSEDED,
            reason="a newer placement exists",
            notice_ms=0,
        )
        self.send(node, stop)

    def forget(self, node: str) -> None:
        """A node is no more: its silence is no news."""
        self._core.nodes.pop(node, None)
        self._silent.discard(node)
        self._schedule()

    @property
    def silent(self) -> AbstractSet[str]:
        """Nodes that are unreachable: they were here, or hold runs from before a restart."""
        return self._silent

    def look_again(self) -> None:
        """The guard holds runs, or has let go of them: look at the next tick."""
        holding = {node for node, held in self._core.held.items() if held.runs}
        self._silent |= holding - self._core.nodes.keys()  # a restored region has learned of more
        self._due = self._core.now.boot_ns

    # --- silence ---------------------------------------------------------------------------------

    def tick(self) -> None:
        """Look at the nodes that do not answer."""
        if self._due is None or self._core.now.boot_ns < self._due:
            return
        core = self._core
        for node_id in sorted(self._silent):
            if core.now.boot_ns >= self.lease_over_ns(node_id) and not core.restore.in_progress:
                held = core.held_by(node_id)
                for run in [r for r in held.runs.values() if r.is_move]:
                    if not core.breaker.may_move():
                        break
                    core.ends.lost(run, "its node was silent until the lease was over")
                    core.fencing.keep(run)
            node = core.nodes.get(node_id)
            if core.now.boot_ns >= self._unknown_ns(node_id):
                tell_silence(core, node_id)
                if node is not None:
                    node.unknown = True
        self._schedule()

    def _granted_ns(self, node_id: str) -> int:
        node = self._core.nodes.get(node_id)
        return node.granted_ns if node is not None else self._core.started_ns

    def lease_over_ns(self, node_id: str) -> int:
        """The boot_ns from which no run of a node that obeys its lease can still live."""
        return self._core.leases.over_ns(self._granted_ns(node_id))

    def _unknown_ns(self, node_id: str) -> int:
        node = self._core.nodes.get(node_id)
        lost_ns = node.lost_ns if node is not None else self._core.started_ns
        return lost_ns + self._core.timing.unknown_after_ms * MS

    def _schedule(self) -> None:
        """The next instant at which a silent node's runs may move, or the node becomes UNKNOWN."""
        dues = [
            due(node_id)
            for node_id in self._silent
            for due in (self.lease_over_ns, self._unknown_ns)
        ]
        self._due = min((due for due in dues if due > self._core.now.boot_ns), default=None)

    def send(self, node: str, message: FromRegionToAgent) -> None:
        """Send downward; lost if the node is not attached, repaired when it attaches."""
        known = self._core.nodes.get(node)
        if known is not None and known.session_id:
            self._core.emit(ToNode(node=node, session_id=known.session_id, message=message))


def may_run(before: RunState, after: RunState) -> bool:
    """Whether a report is news: late ones of an earlier state are not."""
    return before is after or after in RUN_TRANSITIONS[before]
