"""Executes scenario commands on a simulated federation, with all checkers enabled.

    federation regions=2 nodes=2       Start a cluster. Also: replicas, cpu, devices, seed, copies.
                                       The regions are suzhou, hangzhou, berlin and oslo.
                                       With pilots=1, the first node is pilot-suzhou-1.
    submit a mode=move move_after=8s   Submit a task. Also: duration, checkpoint, within, cpu,
                                       gang, devices, priority, attempts, deadline, exit, term,
                                       if_unavailable, write_time, copies. mode=default leaves
                                       on_disconnect and move_after unset.
    submit a output=model              Submit a task with an output. `input=a` reads it.
    submit a prepare=8s prefer=suzhou  Submit a task whose preparation takes this long.
    submit a estimate=30s              Submit a task that states its duration.
    submit b native=suzhou             Submit a native task to a region. Also: disk_gib.
    submit a cut=output                Submit a task that ends with a truncated output.
    cancel a                           Cancel a task.
    retry a                            Retry a task manually. Also: accept=outputs.
    fence a                            Force-fence the run of a task. Also: by=user.
    reclaim suzhou within=5s           Reclaim resources for the pool's owner.
    give_back suzhou                   End the reclaims of a region.
    trust suzhou berlin                Set the trusted regions of the project.
    home suzhou default=stay           Make a region the project's home. The default is optional.
    drain suzhou                       Drain a region.
    region cordon suzhou               Change a region: cordon, open, remove, admit, drain, leave.
    quarantine suzhou-1                Quarantine a node.
    remove suzhou-1                    Remove a node that has no power.
    fault partition suzhou federation  Inject a fault from `tests.simulator.swarm.faults`.
    heal partition suzhou federation   Heal that fault.
    run 10s                            Advance the time and print the state changes.
    show                               Print the tasks and their processes.
    bill a                             Print the outcome and the CPU time of each run of a task.
    settle                             Heal all faults, wait, and run the liveness checks.

A violation is printed by the command that caused it. The output has no timestamps, because they
depend on random delays. Only the order matters.
"""

import json
from collections.abc import Callable
from functools import partial
from typing import Any

from federation.domain.events import CancelTask, FenceRun, RetryTask, SetProjectTrust
from intertie.base.values import changed
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.project import ProjectTrust
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    DataItem,
    Estimate,
    Gang,
    IfUnavailable,
    OutputSpec,
    Placement,
    Priority,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.states import FailureClass, OnDisconnect
from intertie.model.task import Task
from intertie.model.token import Token
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import CancelPreparation, PrepareRun
from tests.simulator.checkers.all import all_checkers
from tests.simulator.checkers.base import CheckerSet, Violation
from tests.simulator.checkers.transitions import TransitionCoverage
from tests.simulator.engine.history import (
    ClusterHealed,
    Committed,
    Entry,
    FaultEvent,
    MessageSent,
    ProcessEvent,
    ShardAccessed,
    TaskAcknowledged,
)
from tests.simulator.engine.loop import MS
from tests.simulator.scenarios.admin_events import quarantine_event, region_event, return_event
from tests.simulator.services.federation import FEDERATION
from tests.simulator.services.workload import Behaviour
from tests.simulator.swarm.clients import Clients
from tests.simulator.swarm.cluster import KILL_MS, Cluster
from tests.simulator.swarm.faults import ALL_KINDS
from tests.simulator.swarm.generate import SITES
from tests.simulator.swarm.plan import PROJECT, ClientRequest, Fault, NodePlan, Plan, RegionPlan
from tests.simulator.swarm.projects import WEIGHTS

Options = dict[str, str]
SETTLE_MS = 150_000


class ScenarioRunner:
    """Executes the commands of one scenario file. Time stops when `stop_at` is violated."""

    def __init__(self, stop_at: str = "") -> None:
        self._stop_at = stop_at
        self._cluster: Cluster
        self._clients: Clients
        self.coverage = TransitionCoverage()
        self._checkers = CheckerSet((*all_checkers(FEDERATION, KILL_MS), self.coverage))
        self._reported = 0
        self._output: list[str] = []
        self._states: dict[str, str] = {}
        self._names: dict[str, str] = {}
        self._tasks: dict[str, Task] = {}
        self._waiting: list[str] = []
        self._behaviours: dict[str, Behaviour] = {}
        self._meets_faulty_node: set[str] = set()
        self._undo: dict[tuple[str, ...], Callable[[], None]] = {}
        self._request_count = 0

    @property
    def violations(self) -> list[Violation]:
        """All violations so far."""
        return self._checkers.sorted_violations

    def task(self, name: str) -> Task:
        """Return a task as the federation last committed it."""
        return self._tasks[self._id(name)]

    def execute(self, command: str) -> list[str]:
        """Execute one command and return its output lines."""
        verb, *rest = command.split()
        positional = [argument for argument in rest if "=" not in argument]
        options = dict(argument.split("=", 1) for argument in rest if "=" in argument)
        self._output = []
        handler: Callable[[list[str], Options], None] = getattr(self, f"_do_{verb}")
        handler(positional, options)
        new = self._checkers.sorted_violations[self._reported :]
        self._reported += len(new)
        return self._output + [f"VIOLATED {violation}" for violation in new]

    # --- Commands --------------------------------------------------------------------------------

    def _do_federation(self, _: list[str], options: Options) -> None:
        nodes = int(options.get("nodes", "2"))
        pilots = int(options.get("pilots", "0"))
        cpu, devices = int(options.get("cpu", "2000")), int(options.get("devices", "0"))
        regions = tuple(
            RegionPlan(
                id=name,
                jurisdiction=jurisdiction,
                nodes=tuple(
                    NodePlan(id=f"{'pilot-' * (i <= pilots)}{name}-{i}", cpu=cpu, devices=devices)
                    for i in range(1, nodes + 1)
                ),
            )
            for name, jurisdiction in SITES[: int(options.get("regions", "2"))]
        )
        plan = Plan(
            seed=int(options.get("seed", "1")),
            regions=regions,
            replicas=int(options.get("replicas", "1")),
            has_copies=options.get("copies") == "yes",
        )
        self._cluster = Cluster(plan, self._observe, self._behaviour_of)
        self._clients = Clients(self._cluster)
        self._advance(2_000)
        self._output = [f"{r.id}: {', '.join(n.id for n in r.nodes)}" for r in regions]

    def _do_submit(self, positional: list[str], options: Options) -> None:
        (name,) = positional
        checkpoint_ms = _ms(options.get("checkpoint", "0s"))
        policy = IfUnavailable(options.get("if_unavailable", "wait"))
        checkpoint = CheckpointSpec(
            interval=checkpoint_ms,
            if_unavailable=policy,
            copies=int(options.get("copies", "0")),
            write_time=_ms(options.get("write_time", "0s")),
        )
        mode = options.get("mode", "stay")
        self._behaviours[name] = Behaviour(
            duration_ms=_ms(options.get("duration", "60s")),
            step_ms=checkpoint_ms,
            exit_code=int(options.get("exit", "0")),
            term_ms=_ms(options.get("term", "0s")),
            upload_ms=_ms(options.get("upload", "0s")),
            evidence=options.get("evidence", ""),
            has_cut_output=options.get("cut") == "output",
        )
        spec = TaskSpec(
            run=RunSpec(command=("true",)),
            resources=Resources(
                cpu=int(options.get("cpu", "500")),
                memory=1 << 27,
                disk=int(options.get("disk_gib", "0")) << 30 or 1 << 20,
                accelerators=Accelerators(count=int(options.get("devices", "0"))),
            ),
            gang=Gang(nodes=int(options["gang"]), shared=()) if "gang" in options else None,
            residency=Residency(within=tuple(w for w in (options.get("within", ""),) if w)),
            checkpoint=checkpoint if checkpoint_ms else None,
            priority=Priority(options.get("priority", "normal")),
            tolerance=Tolerance(
                interruptible=options.get("interruptible") == "yes",
                on_disconnect=None if mode == "default" else OnDisconnect(mode),
                move_after=None if mode == "default" else _ms(options.get("move_after", "8s")),
                max_attempts=int(options.get("attempts", "3")),
                deadline=_ms(options.get("deadline", "0s")),
            ),
        )
        if options.get("node_fault") == "yes":
            self._meets_faulty_node.add(name)
        if "prepare" in options:
            env = {"PREPARATION": str(_ms(options["prepare"]) // 1000)}
            spec = changed(spec, run=changed(spec.run, env=env), model_weights=(WEIGHTS,))
        if "prefer" in options:
            spec = changed(spec, placement=Placement(prefer=(options["prefer"],)))
        if "estimate" in options:
            spec = changed(spec, estimate=Estimate(duration=_ms(options["estimate"])))
        if "output" in options:
            spec = changed(spec, outputs=(OutputSpec(path=options["output"]),))
        if "input" in options:
            item = DataItem(name="input", uri=f"task:{self._id(options['input'])}")
            spec = changed(spec, data=(item,))
        self._waiting.append(name)
        region = options.get("native", "")
        self._client_request(
            ClientRequest(kind="native" if region else "submit", at_ms=0, spec=spec, region=region)
        )

    def _do_cancel(self, positional: list[str], _: Options) -> None:
        self._task_request(CancelTask, positional[0])

    def _do_retry(self, positional: list[str], options: Options) -> None:
        accepts = options.get("accept") == "outputs"
        self._task_request(partial(RetryTask, accept_outputs=accepts), positional[0])

    def _do_fence(self, positional: list[str], options: Options) -> None:
        self._task_request(partial(FenceRun, by_user=options.get("by") == "user"), positional[0])

    def _task_request(self, kind: Callable[..., object], name: str) -> None:
        id_, request = self._id(name), f"request{self._request_count}"
        self._admin_request(
            lambda correlation_id: kind(
                correlation_id=correlation_id,
                id=id_,
                project=PROJECT,
                reason="requested",
                actor="p",
                request_id=request,
                request_digest=request,
            )
        )

    def _do_region(self, positional: list[str], _: Options) -> None:
        argument, region = positional
        self._admin_request(region_event(argument, region, dict(SITES)[region]))

    def _do_trust(self, positional: list[str], _: Options) -> None:
        trust = ProjectTrust(regions=tuple(positional))
        self._admin_request(
            lambda id_: SetProjectTrust(correlation_id=id_, id=PROJECT, trust=trust, stop_runs=True)
        )

    def _do_home(self, positional: list[str], options: Options) -> None:
        default = OnDisconnect(options["default"]) if "default" in options else None
        for kind in ("name_home", "accept_home"):
            self._client_request(
                ClientRequest(kind=kind, at_ms=0, region=positional[0], on_disconnect=default)
            )
        self._advance(2_000)  # The region's next summary announces it.

    def _do_quarantine(self, positional: list[str], _: Options) -> None:
        (node,) = positional
        self._admin_request(quarantine_event(node), self._cluster.machines[node].region)

    def _do_remove(self, positional: list[str], _: Options) -> None:
        self._client_request(ClientRequest(kind="remove", at_ms=0, node=positional[0]))

    def _admin_request(
        self, make_event: Callable[[int], object], service: str = FEDERATION
    ) -> None:
        self._cluster.request(
            service,
            0,
            make_event,
            lambda response: self._output.append(
                f"response: {getattr(response, 'state', response)}"
            ),
            None,
        )
        self._request_count += 1
        self._advance(200)

    def _do_reclaim(self, positional: list[str], options: Options) -> None:
        ms = _ms(options.get("within", "5s"))
        self._client_request(ClientRequest(kind="reclaim", at_ms=0, region=positional[0], ms=ms))

    def _do_give_back(self, positional: list[str], _: Options) -> None:
        (region,) = positional
        for name in list(self._cluster.hosts[region].disk.rows["reclaim"]):
            self._admin_request(partial(return_event, name), region)

    def _do_drain(self, positional: list[str], _: Options) -> None:
        self._client_request(ClientRequest(kind="drain", at_ms=0, region=positional[0]))

    def _do_fault(self, positional: list[str], options: Options) -> None:
        kind, target, *other = positional
        fault = Fault(
            kind=kind,
            at_ms=0,
            target=target,
            other=other[0] if other else "",
            magnitude=float(options.get("magnitude", "0")),
        )
        self._undo[tuple(positional)] = ALL_KINDS[kind](self._cluster, fault)
        self._checkers.observe(
            FaultEvent(at_ms=self._cluster.loop.now_ms, kind=kind, target=target)
        )
        self._advance(1)

    def _do_heal(self, positional: list[str], _: Options) -> None:
        self._undo.pop(tuple(positional))()
        self._advance(1)

    def _do_run(self, positional: list[str], _: Options) -> None:
        self._advance(_ms(positional[0]))

    def _do_show(self, _: list[str], __: Options) -> None:
        for name in sorted(self._names):
            running = [
                f"{machine.host.name}@{process.key.token}"
                for machine in self._cluster.machines.values()
                for process in machine.supervisor.kernel.running
                if process.key.task.endswith(self._names[name])
            ]
            state = self._states.get(name, "native")
            self._output.append(f"{name}: {state}; processes: {', '.join(running) or 'none'}")

    def _do_bill(self, positional: list[str], _: Options) -> None:
        id_ = self._id(positional[0])
        for region in self._cluster.regions:
            bodies = self._cluster.hosts[region].disk.rows.get("pending", {}).values()
            records: list[dict[str, Any]] = [json.loads(b) for b in bodies if isinstance(b, bytes)]
            task_records = [record for record in records if record["task"] == id_]
            for end in (record for record in task_records if record["kind"] == "run_end"):
                held = [r for r in task_records if r.get("meter") == "cpu.held_core_ms"]
                run = str(end["run"]).partition(".")[0]
                core_s = sum(int(r["quantity"]) for r in held if r["run"].startswith(run)) / 1_000
                self._output.append(f"{region}: run {run} {end['outcome']}, {core_s:.0f} core s")

    def _do_settle(self, _: list[str], __: Options) -> None:
        for undo in list(self._undo.values()):
            undo()
        self._undo.clear()
        cluster = self._cluster
        for host in cluster.hosts.values():
            for stream, index in cluster.network.streams_of(host):
                stream.close(index)
        healed = ClusterHealed(
            cluster.loop.now_ms, frozenset(cluster.regions), frozenset(cluster.machines)
        )
        cluster.recorder.add(healed)
        self._advance(SETTLE_MS)
        self._checkers.finish(cluster.loop.now_ms)

    # --- Helpers ---------------------------------------------------------------------------------

    def _client_request(self, request: ClientRequest) -> None:
        self._request_count += 1
        self._clients.send(1_000 + self._request_count, request)
        self._advance(200)

    def _advance(self, ms: int) -> None:
        loop = self._cluster.loop
        loop.run_until(loop.now_ns + ms * MS)

    def _id(self, name: str) -> str:
        return self._names.get(name, f"(no task {name})")

    def _name_of(self, task: str) -> str:
        id_ = task.rpartition("/")[2]
        return next((name for name, task_id in self._names.items() if task_id == id_), id_)

    def _behaviour_of(self, task: str, token: Token) -> Behaviour:
        if token.epoch.n == 1 and self._name_of(task) in self._meets_faulty_node:
            fault = Diagnosis(
                failure_class=FailureClass.HARDWARE,
                confidence=1.0,
                source=EvidenceSource.KERNEL,
                summary="a simulated fault",
            )
            return Behaviour(duration_ms=6_000, exit_code=1, diagnosis=fault)
        return self._behaviours.get(self._name_of(task), Behaviour(duration_ms=10_000))

    def _observe(self, entry: Entry) -> None:  # noqa: C901 - one case per entry
        self._checkers.observe(entry)
        violations = self._checkers.violations
        if violations and any(each.invariant == self._stop_at for each in violations):
            self._cluster.loop.is_stopped = True
        match entry:
            case TaskAcknowledged(task=task) if self._waiting:
                self._names[self._waiting.pop(0)] = task.rpartition("/")[2]
            case Committed(store=store) if store == FEDERATION:
                for kind, _, value in entry.rows:
                    if kind in ("task", "done") and isinstance(value, Task):
                        self._tasks[value.id] = value
                        self._on_task(value)
            case Committed(rows=rows) if self._waiting:
                for _, _, run in rows:
                    if isinstance(run, RegionRank) and run.native and not run.has_started:
                        self._names[self._waiting.pop(0)] = run.task.rpartition("/")[2]
                        return
            case MessageSent(message=PrepareRun(command=command)):
                self._output.append(f"{entry.target} prepares {self._name_of(command.task)}")
            case MessageSent(message=CancelPreparation(task=task)):
                self._output.append(f"{entry.target} stops preparing {self._name_of(task)}")
            case ShardAccessed(shard=0, kind="acquired"):
                self._output.append(f"{entry.process.partition('/')[0]} acquires the shards")
            case ProcessEvent(kind="start" | "end" | "suspend" | "resume"):
                name = self._name_of(entry.task)
                self._output.append(f"{entry.node}: {name} {entry.kind}s with token {entry.token}")

    def _on_task(self, task: Task) -> None:
        name = self._name_of(task.id)
        if name == task.id and self._waiting:
            name = self._waiting[0]
        state = f"{task.state.value}" + (f" at {task.region}" if task.region else "")
        if self._states.get(name) != state:
            self._states[name] = state
            self._output.append(f"{name} is {state}")


def _ms(text: str) -> int:
    assert text.endswith("s"), f"{text} is not a duration in seconds"
    return int(float(text[:-1]) * 1_000)
