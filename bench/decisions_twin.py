"""Play a situation of `bench.decisions` in the twin, with the production router and schedulers."""

from collections.abc import Sequence
from typing import NamedTuple

from bench.decisions_situations import BUCKET, GB, LabSite, Situation, Submission
from bench.gavel import node_with
from intertie.base.values import changed
from intertie.model.lending import Lending
from intertie.model.project import Project
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    DataItem,
    Estimate,
    Latency,
    Placement,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.units import HOUR_MS, MINUTE_MS
from intertie.model.validate.defaults import with_defaults
from intertie.rules.scheduling.snapshot import Arrival, NodeGroup, RegionSnapshot, TwinSnapshot
from twin.workload.conditions import TrueConditions
from twin.workload.federation import FederationSimulation
from twin.workload.results import TaskResult

SAVE_INTERVAL_MS = 30 * MINUTE_MS
_PROJECT = "ours"
_GUEST = "guest"
_EARLIER = "earlier"
_MEASURED = "measured"
_PAST_RUNS, _PAST_RUN_MS = 4, 24 * HOUR_MS
"""What other projects have run in each lab. The router can learn its failure rate from that."""


class RunOutcome(NamedTuple):
    """Where the measured run has ended. Its times count from its submission, without failures."""

    lab: LabSite
    placed_ms: int
    ended_ms: int
    guests_lost_gpu_h: float
    earlier_models: frozenset[str] = frozenset()
    """The device models on which the job has finished before."""
    held_ms: tuple[tuple[LabSite, int], ...] = ()
    """How long each of its runs has held devices in a lab."""


def routed(situation: Situation, *, has_history: bool) -> RunOutcome:
    """Let the router place the job, with or without any earlier runs in the federation."""
    play = _Play(situation)
    if has_history:
        play.run_other_projects()
        for number, submission in enumerate(situation.earlier):
            play.submit(submission, f"{_EARLIER}-{number}")
    (outcome,) = play.measure()
    return outcome._replace(earlier_models=play.earlier_models())


def pinned(situation: Situation) -> list[RunOutcome]:
    """Pin the job to each allowed lab. Labs do not affect each other, so one simulation has all."""
    return _Play(situation).measure([lab.name for lab in situation.allowed])


class _Play:
    """One simulation. Each step lasts until all of its tasks have ended."""

    def __init__(self, situation: Situation) -> None:
        self._situation = situation
        self._labs = {lab.name: lab for lab in situation.labs}
        snapshot = TwinSnapshot(
            source="decisions",
            start_ms=1_780_272_000_000,
            duration_ms=HOUR_MS,
            regions=tuple(map(self._region, situation.labs)),
            projects=(Project(id=_PROJECT, home=situation.home),),
        )
        earlier = (f"{_EARLIER}-{number}" for number in range(len(situation.earlier)))
        conditions = TrueConditions(
            links=situation.links,
            speeds=dict.fromkeys((*earlier, _MEASURED), situation.job.speeds),
            saturated={lab.name: lab.slowdown for lab in situation.labs if lab.slowdown > 1},
            never_fail=frozenset((_MEASURED, _GUEST)),
        )
        self._simulation = FederationSimulation(
            snapshot, seed=situation.number, conditions=conditions
        )

    def run_other_projects(self) -> None:
        situation = self._situation
        for lab in situation.labs:
            spec = _spec(2, lab.name)
            if situation.sources and lab.has_used_source:
                spec = changed(spec, data=self._data("other", 10 * GB))
            for number in range(_PAST_RUNS):
                self._add(spec, f"past-{lab.name}-{number}", "others", 0, _PAST_RUN_MS)
        self._simulation.run_until()

    def submit(self, submission: Submission, name: str, pins: Sequence[str] = ("",)) -> None:
        """Fill the labs, and submit the job once for each pin."""
        situation = self._situation
        lead_ms = max((each.age_ms for each in submission.occupants), default=0)
        for each in sorted(submission.occupants, key=lambda each: -each.age_ms):
            spec = changed(
                _spec(each.gpus, each.lab),
                estimate=Estimate(duration=each.stated_ms) if each.stated_ms else None,
                checkpoint=CheckpointSpec(interval=SAVE_INTERVAL_MS) if each.saves else None,
            )
            project = _GUEST if each.is_guest else "owner"
            owner_of = "" if each.is_guest else each.lab
            self._add(spec, project, project, lead_ms - each.age_ms, each.work_ms, owner_of)
        origin = situation.origin
        for pin in pins:
            spec = changed(
                _spec(situation.job.gpus, pin),
                name="train",
                data=self._data(name, situation.data_bytes),
                checkpoint=CheckpointSpec(interval=SAVE_INTERVAL_MS) if situation.saves else None,
                tolerance=Tolerance(interruptible=situation.saves),
                latency=origin and Latency(origin=origin.name, max_rtt=situation.max_rtt_ms),
            )
            self._add(spec, name, _PROJECT, lead_ms, submission.work_ms)
        self._simulation.run_until()

    def measure(self, pins: Sequence[str] = ("",)) -> list[RunOutcome]:
        earlier = len(self._simulation.results())
        self.submit(self._situation.measured, _MEASURED, pins)
        results = self._simulation.results()[earlier:]
        guests = [each for each in results if each.name == _GUEST]
        return [self._outcome(each, guests) for each in results if each.name == _MEASURED]

    def earlier_models(self) -> frozenset[str]:
        results = self._simulation.results()
        finished = (each for each in results if each.name.startswith(_EARLIER) and each.ended_ms)
        return frozenset(self._labs[each.runs[-1].region].model for each in finished)

    def _outcome(self, result: TaskResult, guests: Sequence[TaskResult]) -> RunOutcome:
        assert result.ended_ms, f"the job of situation {self._situation.number} has not ended"
        run = result.runs[-1]
        # A guest with checkpoints saves on SIGTERM. Any other loses each run but its last.
        unsaved = {each.lab for each in self._situation.measured.occupants if not each.saves}
        lost_ms = sum(
            (lost.end_ms - lost.start_ms) * lost.devices
            for guest in guests
            for lost in guest.runs[:-1]
            if lost.region in unsaved & {each.region for each in result.runs}
        )
        return RunOutcome(
            lab=self._labs[run.region],
            placed_ms=run.start_ms - result.submit_ms,
            ended_ms=run.end_ms - result.submit_ms,
            guests_lost_gpu_h=lost_ms / HOUR_MS,
            held_ms=tuple((self._labs[r.region], r.end_ms - r.start_ms) for r in result.runs),
        )

    def _add(
        self, spec: TaskSpec, name: str, project: str, in_ms: int, work_ms: int, owner_of: str = ""
    ) -> None:
        arrival = Arrival(
            name=name,
            project=project,
            spec=0,
            submit_ms=self._simulation.now_ms + in_ms,
            work_ms=work_ms,
            region=owner_of,
            is_native=bool(owner_of),
        )
        self._simulation.add_task(arrival, with_defaults(spec))

    def _data(self, name: str, size: int) -> tuple[DataItem, ...]:
        sources = self._situation.sources
        if not sources:
            return ()
        at = () if sources == (BUCKET,) else sources
        return (DataItem(name="data", uri=f"s3://{sources[0]}/{name}", size=size, at=at),)

    def _region(self, lab: LabSite) -> RegionSnapshot:
        home_projects = (_PROJECT,) if lab.name == self._situation.home else ()
        return RegionSnapshot(
            name=lab.name,
            jurisdiction="DE",
            nodes=(NodeGroup(count=1, capability=node_with(lab.model)),),
            lending=Lending(home_projects=home_projects, revision=1),
            failures_per_hour=lab.failures_per_hour,
            rtt_ms={origin.name: origin.rtt_ms(lab) for origin in self._situation.labs},
            bandwidth=lab.port if lab.declares_port else 0.0,
        )


def _spec(gpus: int, lab: str) -> TaskSpec:
    return TaskSpec(
        run=RunSpec(command=("true",)),
        resources=Resources(accelerators=Accelerators(count=gpus)).filled(),
        placement=Placement(only=(lab,) if lab else ()),
    )
