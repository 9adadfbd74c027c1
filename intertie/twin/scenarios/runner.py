"""Executes scenario commands on a simulated federation, with all checkers enabled.

    federation regions=2 nodes=2       Start a cluster. Also: replicas, cpu, devices, seed.
                                       The regions are suzhou, hangzhou, berlin and oslo.
    submit a mode=move move_after=8s   Submit a task. Also: duration, checkpoint, within, cpu,
                                       gang, devices, priority, attempts, deadline, exit, term.
    submit b native=suzhou             Submit a native task to a region.
    cancel a                           Cancel a task.
    retry a                            Retry a task manually.
    fence a                            Force-fence the run of a task.
    reclaim suzhou within=5s           Reclaim resources for the pool's owner.
    drain suzhou                       Drain a region.
    region cordon suzhou               Change a region: cordon, open, remove, admit, drain, leave.
    quarantine suzhou-1                Quarantine a node.
    remove suzhou-1                    Remove a node that has no power.
    fault partition suzhou federation  Inject a fault from `intertie.twin.swarm.faults`.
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
from typing import Any

from federation.domain.events import CancelTask
from federation.domain.tasks.fence import FenceRun
from federation.domain.tasks.retries import RetryTask
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    Gang,
    Priority,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.states import OnDisconnect
from intertie.model.task import Task
from intertie.model.token import Token
from intertie.twin.checkers.all import all_checkers
from intertie.twin.checkers.base import Judge, Violation
from intertie.twin.checkers.transitions import Taken
from intertie.twin.engine.history import Committed, Entry, Healed, Lived, Owned, Promised
from intertie.twin.engine.loop import MS
from intertie.twin.scenarios.admin_events import decision, suspicion
from intertie.twin.services.federation import FEDERATION
from intertie.twin.services.workload import Behaviour
from intertie.twin.swarm.clients import PROJECT, Clients
from intertie.twin.swarm.cluster import KILL_MS, Cluster
from intertie.twin.swarm.faults import ALL_KINDS
from intertie.twin.swarm.generate import PLACES
from intertie.twin.swarm.plan import Ask, Fault, NodePlan, Plan, RegionPlan
from regional.domain.runs.run import RegionRun

Words = dict[str, str]
SETTLE_MS = 150_000


class Stage:
    """Executes the commands of one scenario file."""

    def __init__(self) -> None:
        self._cluster: Cluster
        self._clients: Clients
        self.taken = Taken()
        self._judge = Judge((*all_checkers(FEDERATION, KILL_MS), self.taken))
        self._told = 0
        self._moved: list[str] = []
        self._states: dict[str, str] = {}
        self._names: dict[str, str] = {}
        self._waiting: list[str] = []
        self._behaviours: dict[str, Behaviour] = {}
        self._undo: dict[tuple[str, ...], Callable[[], None]] = {}
        self._asks = 0

    @property
    def found(self) -> list[Violation]:
        """All violations so far."""
        return self._judge.found

    def play(self, command: str) -> list[str]:
        """Execute one command and return its output lines."""
        verb, *rest = command.split()
        positional = [word for word in rest if "=" not in word]
        named = dict(word.split("=", 1) for word in rest if "=" in word)
        self._moved = []
        act: Callable[[list[str], Words], None] = getattr(self, f"_do_{verb}")
        act(positional, named)
        new = self._judge.found[self._told :]
        self._told += len(new)
        return self._moved + [f"VIOLATED {violation}" for violation in new]

    # --- Commands ---

    def _do_federation(self, _: list[str], named: Words) -> None:
        nodes = int(named.get("nodes", "2"))
        cpu, devices = int(named.get("cpu", "2000")), int(named.get("devices", "0"))
        regions = tuple(
            RegionPlan(
                id=name,
                jurisdiction=place,
                nodes=tuple(
                    NodePlan(id=f"{name}-{i}", cpu=cpu, devices=devices)
                    for i in range(1, nodes + 1)
                ),
            )
            for name, place in PLACES[: int(named.get("regions", "2"))]
        )
        plan = Plan(
            seed=int(named.get("seed", "1")),
            regions=regions,
            replicas=int(named.get("replicas", "1")),
        )
        self._cluster = Cluster(plan, self._see, self._behave)
        self._clients = Clients(self._cluster)
        self._pass(2_000)
        self._moved = [f"{r.id}: {', '.join(n.id for n in r.nodes)}" for r in regions]

    def _do_submit(self, positional: list[str], named: Words) -> None:
        (name,) = positional
        saves_ms = _ms(named.get("checkpoint", "0s"))
        self._behaviours[name] = Behaviour(
            lasts_ms=_ms(named.get("duration", "60s")),
            step_ms=saves_ms,
            exit_code=int(named.get("exit", "0")),
            term_ms=_ms(named.get("term", "0s")),
            evidence=named.get("evidence", ""),
        )
        spec = TaskSpec(
            run=RunSpec(command=("true",)),
            resources=Resources(
                cpu=int(named.get("cpu", "500")),
                memory=1 << 27,
                disk=1 << 20,
                accelerators=Accelerators(count=int(named.get("devices", "0"))),
            ),
            gang=Gang(nodes=int(named["gang"])) if "gang" in named else None,
            residency=Residency(within=tuple(w for w in (named.get("within", ""),) if w)),
            checkpoint=CheckpointSpec(interval=saves_ms) if saves_ms else None,
            priority=Priority(named.get("priority", "normal")),
            tolerance=Tolerance(
                interruptible=named.get("interruptible") == "yes",
                on_disconnect=OnDisconnect(named.get("mode", "stay")),
                move_after=_ms(named.get("move_after", "8s")),
                max_attempts=int(named.get("attempts", "3")),
                deadline=_ms(named.get("deadline", "0s")),
            ),
        )
        self._waiting.append(name)
        region = named.get("native", "")
        self._ask(Ask(kind="native" if region else "submit", at_ms=0, spec=spec, region=region))

    def _do_cancel(self, positional: list[str], _: Words) -> None:
        self._of_task(CancelTask, positional[0])

    def _do_retry(self, positional: list[str], _: Words) -> None:
        self._of_task(RetryTask, positional[0])

    def _do_fence(self, positional: list[str], _: Words) -> None:
        self._of_task(FenceRun, positional[0])

    def _of_task(self, kind: type[CancelTask | RetryTask | FenceRun], name: str) -> None:
        id_, request = self._id(name), f"request{self._asks}"
        self._decided(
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

    def _do_region(self, positional: list[str], _: Words) -> None:
        word, region = positional
        self._decided(decision(word, region, dict(PLACES)[region]))

    def _do_quarantine(self, positional: list[str], _: Words) -> None:
        (node,) = positional
        self._decided(suspicion(node), self._cluster.machines[node].region)

    def _do_remove(self, positional: list[str], _: Words) -> None:
        self._ask(Ask(kind="remove", at_ms=0, node=positional[0]))

    def _decided(self, make: Callable[[int], object], by: str = FEDERATION) -> None:
        self._cluster.ask(
            by,
            0,
            make,
            lambda answer: self._moved.append(f"response: {getattr(answer, 'state', answer)}"),
            None,
        )
        self._asks += 1
        self._pass(200)

    def _do_reclaim(self, positional: list[str], named: Words) -> None:
        ms = _ms(named.get("within", "5s"))
        self._ask(Ask(kind="reclaim", at_ms=0, region=positional[0], ms=ms))

    def _do_drain(self, positional: list[str], _: Words) -> None:
        self._ask(Ask(kind="drain", at_ms=0, region=positional[0]))

    def _do_fault(self, positional: list[str], named: Words) -> None:
        kind, target, *other = positional
        fault = Fault(
            kind=kind,
            at_ms=0,
            target=target,
            other=other[0] if other else "",
            share=float(named.get("magnitude", "0")),
        )
        self._undo[tuple(positional)] = ALL_KINDS[kind](self._cluster, fault)
        self._pass(1)

    def _do_heal(self, positional: list[str], _: Words) -> None:
        self._undo.pop(tuple(positional))()
        self._pass(1)

    def _do_run(self, positional: list[str], _: Words) -> None:
        self._pass(_ms(positional[0]))

    def _do_show(self, _: list[str], __: Words) -> None:
        for name in sorted(self._names):
            living = [
                f"{machine.host.name}@{key.token}"
                for machine in self._cluster.machines.values()
                for key in machine.supervisor.living
                if key.task.endswith(self._names[name])
            ]
            state = self._states.get(name, "native")
            self._moved.append(f"{name}: {state}; processes: {', '.join(living) or 'none'}")

    def _do_bill(self, positional: list[str], _: Words) -> None:
        id_ = self._id(positional[0])
        for region in self._cluster.regions:
            bodies = self._cluster.hosts[region].disk.rows.get("pending", {}).values()
            records: list[dict[str, Any]] = [json.loads(b) for b in bodies if isinstance(b, bytes)]
            mine = [record for record in records if record["task"] == id_]
            for end in (record for record in mine if record["kind"] == "run_end"):
                held = [r for r in mine if r.get("meter") == "cpu.held_core_ms"]
                run = str(end["run"]).partition(".")[0]
                core_s = sum(int(r["quantity"]) for r in held if r["run"].startswith(run)) / 1_000
                self._moved.append(f"{region}: run {run} {end['outcome']}, {core_s:.0f} core s")

    def _do_settle(self, _: list[str], __: Words) -> None:
        for undo in list(self._undo.values()):
            undo()
        self._undo.clear()
        cluster = self._cluster
        for host in cluster.hosts.values():
            for stream, index in cluster.network.streams_of(host):
                stream.close(index)
        everybody = Healed(
            cluster.loop.now_ms, frozenset(cluster.regions), frozenset(cluster.machines)
        )
        cluster.recorder.add(everybody)
        self._pass(SETTLE_MS)
        self._judge.finish(cluster.loop.now_ms)

    # --- Helpers ---

    def _ask(self, ask: Ask) -> None:
        self._asks += 1
        self._clients.ask(1_000 + self._asks, ask)
        self._pass(200)

    def _pass(self, ms: int) -> None:
        loop = self._cluster.loop
        loop.run_until(loop.now_ns + ms * MS)

    def _id(self, name: str) -> str:
        return self._names.get(name, f"(no task {name})")

    def _name_of(self, task: str) -> str:
        id_ = task.rpartition("/")[2]
        return next((name for name, known in self._names.items() if known == id_), id_)

    def _behave(self, task: str, token: Token) -> Behaviour:
        del token
        return self._behaviours.get(self._name_of(task), Behaviour(lasts_ms=10_000))

    def _see(self, entry: Entry) -> None:
        self._judge.see(entry)
        match entry:
            case Promised(task=task) if self._waiting:
                self._names[self._waiting.pop(0)] = task.rpartition("/")[2]
            case Committed(store=store) if store == FEDERATION:
                for kind, _, value in entry.rows:
                    if kind in ("task", "done") and isinstance(value, Task):
                        self._changed(value)
            case Committed(rows=rows) if self._waiting:
                for _, _, run in rows:
                    if isinstance(run, RegionRun) and run.native and not run.has_started:
                        self._names[self._waiting.pop(0)] = run.task.rpartition("/")[2]
                        return
            case Owned(shard=0, what="acquired"):
                self._moved.append(f"{entry.process.partition('/')[0]} acquires the shards")
            case Lived(what="start" | "end" | "suspend" | "resume"):
                name = self._name_of(entry.task)
                self._moved.append(f"{entry.node}: {name} {entry.what}s with token {entry.token}")

    def _changed(self, task: Task) -> None:
        name = self._name_of(task.id)
        if name == task.id and self._waiting:
            name = self._waiting[0]
        state = f"{task.state.value}" + (f" at {task.region}" if task.region else "")
        if self._states.get(name) != state:
            self._states[name] = state
            self._moved.append(f"{name} is {state}")


def _ms(text: str) -> int:
    assert text.endswith("s"), f"{text} is not a duration in seconds"
    return int(float(text[:-1]) * 1_000)
