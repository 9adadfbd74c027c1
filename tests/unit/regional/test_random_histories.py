"""The region's invariants are checked after every event of a random history."""

from dataclasses import dataclass, field

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from intertie.model.pool import NodeCapability
from intertie.model.spec import Accelerators, Resources, RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect, RunState
from intertie.model.token import Epoch, Token
from regional.domain.effects import ToNode
from regional.domain.events import EvictRun, FederationDisconnected, RemoveNode
from regional.domain.runs.run import RegionRank
from regional.domain.runs.usage import billing_limits
from serverlib.model.agent_session import AckRun, StartRun, StopRun
from serverlib.model.federation_session import CancelRun, RunClosed
from serverlib.runtime.effects import Tick
from tests.support.properties import examples
from tests.support.regional import (
    Region,
    gpus,
    new_region,
)

GIB = 1 << 30
BIG = 1 << 50
NODES = ("n1", "n2")
FIRST = Epoch(1, 0)


@dataclass
class Agent:
    """The actual state of a node, based on the commands that it has received."""

    runs: dict[tuple[str, Token], StartRun] = field(default_factory=dict)
    intervals: dict[tuple[str, Token], int] = field(default_factory=dict)
    ended: dict[tuple[str, Token], int] = field(default_factory=dict)
    supervisor: int = 1


class History:
    """Applies random steps to a region and its scripted nodes, and checks after each."""

    def __init__(self, region: Region, data: st.DataObject) -> None:
        self.region, self.draw = region, data.draw
        self.agents = {node: Agent() for node in NODES}
        self.tokens: dict[str, Token] = {}
        self.closed: dict[str, Epoch] = {}
        self.tasks: list[str] = []
        self.steps = {
            "assign": self.assign,
            "attach": self.attach,
            "detach": self.detach,
            "crash": self.crash,
            "progress": self.progress,
            "sample": self.sample,
            "end": self.end,
            "cancel": self.cancel,
            "evict": self.evict,
            "remove": self.remove,
            "time": self.time,
            "restart": self.restart,
            "reconnect": self.reconnect,
        }

    def step(self) -> None:
        self.steps[self.draw(st.sampled_from(sorted(self.steps)))]()
        self.check()

    def deliver(self, out: list[object]) -> None:
        """Deliver the region's messages to the nodes."""
        for effect in out:
            if not isinstance(effect, ToNode) or effect.node not in self.region.sessions:
                continue
            agent, message = self.agents[effect.node], effect.message
            match message:
                case StartRun():
                    agent.runs.setdefault((message.task, message.token), message)
                    self.check_devices(agent)
                case StopRun() if (message.task, message.token) in agent.runs:
                    self.finish(effect.node, (message.task, message.token), 15)
                case AckRun():
                    agent.runs.pop((message.task, message.token), None)

    # --- steps -----------------------------------------------------------------------------------

    def assign(self) -> None:
        moves = self.draw(st.booleans())
        spec = TaskSpec(
            run=RunSpec(command=("x",)),
            resources=Resources(
                cpu=self.draw(st.sampled_from([500, 1_000, 3_000])),
                memory=GIB,
                disk=GIB,
                accelerators=Accelerators(count=self.draw(st.integers(0, 2))),
            ),
            tolerance=Tolerance(on_disconnect=OnDisconnect.MOVE if moves else OnDisconnect.STAY),
        )
        is_repeat = self.tasks and self.draw(st.integers(0, 3)) == 0
        task = self.draw(st.sampled_from(self.tasks)) if is_repeat else ""
        epoch = Epoch(1, self.draw(st.integers(1, 3)))
        if task in self.closed and epoch <= self.closed[task]:
            return  # The federation never assigns an epoch is_repeat after closing it.
        budget_ms = self.draw(st.sampled_from([700, 3_000, 0]))
        task, out = self.region.assign(spec, task, epoch=epoch, budget_ms=budget_ms)
        self.tasks.append(task)
        self.deliver(out)

    def attach(self) -> None:
        node = self.draw(st.sampled_from(NODES))
        agent = self.agents[node]
        live = [start for key, start in agent.runs.items() if key not in agent.ended]
        self.deliver(
            self.region.attach(
                node,
                supervisor=f"k{agent.supervisor}",
                runs=live,
                capability=self.capability(),
            )
        )

    def capability(self) -> NodeCapability:
        return NodeCapability(
            cpu=4_000,
            memory=8 * GIB,
            disk=64 * GIB,
            architecture="x86_64",
            devices=gpus(2),
        )

    def detach(self) -> None:
        node = self.draw(st.sampled_from(NODES))
        if node in self.region.sessions:
            self.deliver(self.region.detach(node))

    def crash(self) -> None:
        """Kill the supervisor, which also ends the session and the runs."""
        node = self.draw(st.sampled_from(NODES))
        self.agents[node] = Agent(supervisor=self.agents[node].supervisor + 1)
        if node in self.region.sessions:
            self.deliver(self.region.detach(node))

    def pick(self) -> tuple[str, tuple[str, Token]] | None:
        candidates = [
            (node, key)
            for node in self.region.sessions
            for key in self.agents[node].runs
            if key not in self.agents[node].ended
        ]
        return self.draw(st.sampled_from(candidates)) if candidates else None

    def progress(self) -> None:
        picked = self.pick()
        if picked is not None:
            node, key = picked
            self.deliver(self.region.report_running(node, self.agents[node].runs[key]))

    def sample(self) -> None:
        picked = self.pick()
        if picked is None:
            return
        node, key = picked
        agent = self.agents[node]
        interval = agent.intervals.get(key, 0) + 1
        out = self.region.sample(node, agent.runs[key], interval)
        if out:
            agent.intervals[key] = interval
        self.deliver(out)

    def end(self) -> None:
        picked = self.pick()
        if picked is not None:
            node, key = picked
            self.finish(node, key, self.draw(st.sampled_from([0, 1, 9, 10])))

    def finish(self, node: str, key: tuple[str, Token], status: int) -> None:
        """End a run. If the node is connected, report the last sample and then the end."""
        agent = self.agents[node]
        start = agent.runs[key]
        agent.ended[key] = status
        if node not in self.region.sessions:
            return
        interval = agent.intervals.get(key, 0) + 1
        agent.intervals[key] = interval
        self.deliver(self.region.sample(node, start, interval, final=True))
        known = {
            9: {"unkillable": "1"},
            10: {"unkillable": "1", "lost": "1"},
            15: {"stopped": "1"},
        }
        evidence = known.get(status, {})
        exit_code = status if status < 9 else None
        claim_ms = self.draw(st.sampled_from([0, 1_000, 30_000, BIG]))
        signal = 9 * (status >= 9)
        self.deliver(
            self.region.report_ended(
                node,
                start,
                exit_code=exit_code,
                signal=signal,
                evidence=evidence,
                boot_ms=claim_ms,
            )
        )

    def cancel(self) -> None:
        if self.tasks:
            task = self.draw(st.sampled_from(self.tasks))
            epoch = Epoch(1, self.draw(st.integers(1, 3)))
            self.deliver(
                self.region.from_federation(CancelRun(task=task, epoch=epoch, reason="enough"))
            )

    def evict(self) -> None:
        if self.tasks:
            task = self.draw(st.sampled_from(self.tasks))
            event = EvictRun(
                correlation_id=9, task=task, reason="p", request_id="e", request_digest="d"
            )
            self.deliver(self.region.handle(event))

    def remove(self) -> None:
        """Declare a node dead, even if it is not."""
        node = self.draw(st.sampled_from(NODES))
        event = RemoveNode(
            correlation_id=8, node=node, reason="p", request_id="r", request_digest="d"
        )
        self.deliver(self.region.handle(event))

    def time(self) -> None:
        self.region.advance_ms(self.draw(st.sampled_from([100, 2_000, 8_000])))
        for node in list(self.region.sessions):
            self.deliver(self.region.heartbeat(node))
        if self.draw(st.booleans()):
            self.deliver(self.region.renew())
        self.deliver(self.region.handle(Tick()))

    def restart(self) -> None:
        self.region.restart()
        self.region.connect_federation()

    def reconnect(self) -> None:
        self.region.handle(FederationDisconnected(session_id=self.region.session_id))
        out = self.region.connect_federation()
        self.deliver(out)
        for run in list(self.region.core.runs.values()):
            if not run.is_live:
                self.closed[run.task] = max(self.closed.get(run.task, FIRST), run.token.epoch)
                self.deliver(self.region.from_federation(RunClosed(task=run.task, token=run.token)))

    # --- invariants ---

    def check(self) -> None:
        self.check_allocations()
        ends = [(r["task"], r["run"].partition(".")[0]) for r in self.region.records("run_end")]
        assert len(ends) == len(set(ends)), "one run_end per run"
        for run in self.runs():
            before = self.tokens.get(run.key)
            assert before is None or before <= run.token, "tokens grow"
            self.tokens[run.key] = run.token
            name = (run.task.rpartition("/")[2], str(run.token.epoch))
            assert (name in ends) == (run.state is RunState.ENDED), "an end has its record"
            assert 0 <= run.billing.lost_ms <= run.run_ms <= self.max_run_ms(run)
            assert not (run.node and run.node in run.attempts.excluded and run.is_live), "I10"
        self.check_usage()

    def check_devices(self, agent: Agent) -> None:
        """Check that no two live runs have the same device (I6)."""
        live = [start for key, start in agent.runs.items() if key not in agent.ended]
        devices = [index for start in live for index in start.devices]
        assert len(devices) == len(set(devices)), "a device is allocated twice"

    def max_run_ms(self, run: RegionRank) -> float:
        """Return the upper bound on run time: the time since the run was queued, plus margins."""
        timing = self.region.core.timing
        passed_ms = self.region.now.utc_ms - run.request.queued_ms
        longest: float = passed_ms * (1 + 2 * timing.drift) + run.attempts.count * timing.delta_ms
        return longest

    def runs(self) -> list[RegionRank]:
        return self.region.rows_of(RegionRank, "run", "done")

    def check_allocations(self) -> None:
        for node in self.region.core.pool.nodes.values():
            live = [r for r in self.region.live() if r.node == node.id and r.is_live]
            assert {r.key for r in live} == set(node.allocation.runs)
            unfenced = [r for r in self.region.rows_of(RegionRank, "unfenced") if r.node == node.id]
            assert {r.placement_id for r in unfenced} == set(node.allocation.unfenced)
            live += unfenced
            capability = node.hello.capability
            indexed = self.region.core.pool.available().nodes.get(node.id)
            assert (indexed is not None) == node.is_schedulable
            free = indexed or node.available()
            assert capability.cpu - sum(r.resources.cpu for r in live) == free.cpu >= 0
            assert capability.memory - sum(r.resources.memory for r in live) == free.memory >= 0
            devices = [index for r in live for index in r.placement.devices]
            assert len(devices) == len(set(devices)), "a device is held once"
        assert self.region.core.pool.placed_runs == sum(
            1 for r in self.region.live() if r.is_live and r.node
        )

    def check_usage(self) -> None:
        """Check that usage has no gaps, and that billing stays within the grant over all
        placements.
        """
        for run in self.runs():
            name = (run.task.rpartition("/")[2], str(run.token.epoch))
            caps = {} if run.native else billing_limits(run, self.region.now.utc_ms)
            for meter, cap in caps.items():
                billed = sum(
                    r["quantity"]
                    for r in self.region.records("usage")
                    if (r["task"], r["run"].partition(".")[0]) == name and r["meter"] == meter
                )
                if run.placement.usage.is_open:  # Its record is written when it is due.
                    billed += run.placement.usage.quantities.get(meter, 0)
                assert billed == run.billing.billed.get(meter, 0) <= cap
        for end in self.region.records("run_end"):
            rest_ms = end["lost_ms"] + end.get("staging_ms", 0)
            assert end["useful_ms"] + rest_ms == end["boot_ms"], "the times add up"
            assert end["reclaimed_ms"] <= rest_ms
            usage = [
                r
                for r in self.region.records("usage")
                if (r["task"], r["run"]) == (end["task"], end["run"])
                and r["meter"] == "cpu.used_core_ms"
            ]
            intervals = sorted(int(r["rid"].split("/")[3]) for r in usage)
            assert intervals == list(range(1, len(intervals) + 1)), "intervals without gaps"
            if end["outcome"] == "SUCCEEDED":
                is_first_placement = str(end["run"]).rpartition(".")[2] == "1"
                assert end["complete"] or not is_first_placement
                assert end["lost_ms"] <= end["useful_ms"] + end["lost_ms"]


@settings(
    max_examples=examples(150),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
@given(data=st.data(), length=st.integers(5, 45))
def test_invariants_hold_after_every_event(data: st.DataObject, length: int) -> None:
    history = History(new_region(), data)
    history.region.connect_federation()
    history.attach()
    for _ in range(length):
        history.step()
