"""The situations of `bench.decisions`: a few labs, what occupies them, and one job to place.

The speeds are measured (`bench.gavel`). All other distributions are our assumptions, and are in
this module. Sizes and durations are log-uniform, so that each order of magnitude is equally likely.
"""

import math
import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from bench.gavel import K80, P100, V100, GavelJob
from intertie.model.units import HOUR_MS, MINUTE_MS

EARLIER_RUNS = 3
LONG_MS = (15 * MINUTE_MS, 24 * HOUR_MS)
SHORT_MS = (5_000, 10 * MINUTE_MS)
"""The ranges of a job's typical duration on a V100."""
BUCKET = "bucket"
"""A source of data outside the federation."""
GB = 10**9
MBIT = 125_000


@dataclass(frozen=True, kw_only=True)
class LabSite:
    """A region with one node of eight GPUs.

    Attributes:
        slowdown: The factor on run times. It is above 1 if the node is saturated.
        port: The bytes per second of its connection. Links reach only a part of that.
        declares_port: Whether the federation knows `port` as the region's bandwidth.
        has_used_source: Whether another project has fetched data from the job's source.
        position_ms: Labs lie on a line. The round trip between two is their distance plus 2 ms.
    """

    name: str
    model: str
    failures_per_hour: float
    slowdown: float
    port: float
    declares_port: bool
    has_used_source: bool
    position_ms: float

    def rtt_ms(self, other: LabSite) -> float:
        """Return the round-trip time to another lab."""
        return 2 + abs(self.position_ms - other.position_ms)


@dataclass(frozen=True, kw_only=True)
class Occupant:
    """Other work in a lab: its owner's, or a guest's. `age_ms` is the time since its submission."""

    lab: str
    gpus: int
    work_ms: int
    age_ms: int
    stated_ms: int
    is_guest: bool = False
    saves: bool = False


@dataclass(frozen=True, kw_only=True)
class Submission:
    """One run of the job: its duration on a V100, and the work that it finds in the labs."""

    work_ms: int
    occupants: tuple[Occupant, ...]


@dataclass(frozen=True, kw_only=True)
class Situation:
    """A job and its federation. The job states no duration, and each run reads new data.

    Attributes:
        links: The true bytes per second, by source and destination.
        sources: The labs that have the job's data, or `BUCKET`. It is empty without data.
        origin: The lab within `max_rtt_ms` of which the job must run, if any.
    """

    number: int
    labs: tuple[LabSite, ...]
    links: Mapping[tuple[str, str], float]
    home: str
    job: GavelJob
    saves: bool
    data_bytes: int
    sources: tuple[str, ...]
    origin: LabSite | None
    max_rtt_ms: int
    earlier: tuple[Submission, ...]
    measured: Submission

    @property
    def allowed(self) -> list[LabSite]:
        """The labs that meet the job's latency limit."""
        origin = self.origin
        return [lab for lab in self.labs if not origin or origin.rtt_ms(lab) <= self.max_rtt_ms]


def generate(
    seed: int, number: int, jobs: Sequence[GavelJob], lengths_ms: tuple[int, int] = LONG_MS
) -> Situation:
    """Return one situation. It does not depend on how many others there are."""
    rng = random.Random(f"{seed}/{number}")
    labs = tuple(_lab(rng, f"lab-{letter}") for letter in "abcdef"[: rng.randint(3, 6)])
    names = [lab.name for lab in labs]
    ports = {lab.name: lab.port for lab in labs} | {BUCKET: 10_000 * MBIT}
    links = {
        (source, lab.name): min(port, lab.port) * rng.uniform(0.3, 1)
        for source, port in ports.items()
        for lab in labs
    }
    (gpus,) = rng.choices((1, 2, 4, 8), (70, 10, 15, 5))
    source_choices = ((), (BUCKET,), (rng.choice(names),), tuple(rng.sample(names, 2)))
    (sources,) = rng.choices(source_choices, (35, 20, 35, 10))
    typical_ms = _log_uniform(rng, *lengths_ms)
    *earlier, measured = (
        Submission(
            work_ms=round(typical_ms * rng.lognormvariate(0, 0.1)),
            occupants=tuple(each for name in names for each in _occupants(rng, name)),
        )
        for _ in range(EARLIER_RUNS + 1)
    )
    return Situation(
        number=number,
        labs=labs,
        links=links,
        home=rng.choice(names) if rng.random() < 0.7 else "",
        job=rng.choice([job for job in jobs if job.gpus == gpus]),
        saves=rng.random() < 0.3,
        data_bytes=round(_log_uniform(rng, GB, 2000 * GB)) if sources else 0,
        sources=sources,
        origin=rng.choice(labs) if rng.random() < 0.3 else None,
        max_rtt_ms=rng.choice((100, 500)),
        earlier=tuple(earlier),
        measured=measured,
    )


def _lab(rng: random.Random, name: str) -> LabSite:
    is_unreliable = rng.random() < 0.15
    failure_rates = (0.01, 0.2) if is_unreliable else (0.0002, 0.002)
    return LabSite(
        name=name,
        model=rng.choices((V100, P100, K80), (50, 25, 25))[0],
        failures_per_hour=_log_uniform(rng, *failure_rates),
        slowdown=rng.uniform(1.1, 1.6) if rng.random() < 0.1 else 1.0,
        port=MBIT * rng.choices((100, 1_000, 10_000), (20, 50, 30))[0],
        declares_port=rng.random() < 0.5,
        has_used_source=rng.random() < 0.5,
        position_ms=rng.uniform(0, 220),
    )


def _occupants(rng: random.Random, lab: str) -> list[Occupant]:
    (state,) = rng.choices(("idle", "half", "full", "queue", "guest"), (30, 15, 25, 10, 20))

    def occupant(gpus: int, *, max_age_ms: float = math.inf, is_guest: bool = False) -> Occupant:
        work_ms = _log_uniform(rng, 20 * MINUTE_MS, 48 * HOUR_MS)
        # Half of the users state a duration, and are typically wrong by a third.
        stated_ms = work_ms * rng.lognormvariate(0, 0.3) if rng.random() < 0.5 else 0
        return Occupant(
            lab=lab,
            gpus=gpus,
            work_ms=round(work_ms),
            age_ms=round(rng.uniform(0.05, 0.95) * min(work_ms, max_age_ms)),
            stated_ms=round(stated_ms),
            is_guest=is_guest,
            saves=is_guest and rng.random() < 0.5,
        )

    if state == "idle":
        return []
    running = occupant(4 if state == "half" else 8, is_guest=state == "guest")
    return [running, occupant(8, max_age_ms=running.age_ms)] if state == "queue" else [running]


def _log_uniform(rng: random.Random, low: float, high: float) -> float:
    return math.exp(rng.uniform(math.log(low), math.log(high)))
