"""The programs, and where and how each one is interrupted."""

import os
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

ML_PYTHON = os.environ.get("INTERTIE_TEST_ML_PYTHON", "")
SCRIPTS = Path(__file__).parents[2] / "data" / "checkpoints" / "same_result"


class StopCause(Enum):
    """What ends a run."""

    EVICTION = auto()
    SIGKILL = auto()
    LOST_NODE = auto()


class StopPoint(Enum):
    """What the program is doing when its run ends."""

    AFTER_SAVE = auto()
    BETWEEN_SAVES = auto()
    WITHIN_FILE = auto()
    BETWEEN_FILES = auto()


@dataclass(frozen=True)
class PlannedStop:
    """The end of one run: in `step`, or in the save that follows it."""

    cause: StopCause
    point: StopPoint
    step: int

    @property
    def is_in_save(self) -> bool:
        return self.point in (StopPoint.WITHIN_FILE, StopPoint.BETWEEN_FILES)


@dataclass(frozen=True)
class StockProgram:
    """A script in `SCRIPTS`. It has 16 steps, and saves at least after each odd one.

    Attributes:
        torn_file: A glob for the file that is half written at `WITHIN_FILE`.
        next_file: A glob for the first file that is not yet written at `BETWEEN_FILES`.
        outputs: The `outputs` of its task file.
        needs_section: Whether its state is outside the checkpoint directory.
        always_resumes: Whether its task must also survive a stop that it would not survive locally.
    """

    name: str
    torn_file: str
    next_file: str
    outputs: tuple[str, ...] = ()
    needs_section: bool = False
    always_resumes: bool = False
    python: str = ML_PYTHON

    @property
    def script(self) -> Path:
        return SCRIPTS / f"{self.name}_job.py"


INFERENCE = StockProgram(
    "inference",
    "*/position.json",
    "*/position.json",
    outputs=("labels.txt", "predictions.jsonl"),
    python="python3",
)
SB3 = StockProgram("sb3", "*_steps.zip", "*_steps.pkl")
KERAS = StockProgram("keras", "*.weights.h5", "*/training_metadata.json")
ORBAX = StockProgram("orbax", "*/d/*", "*/_METADATA")
XGBOOST = StockProgram("xgboost", "*.ubj", "*.ubj", outputs=("out",), needs_section=True)
OPTUNA = StockProgram("optuna", "*/study.db", "*/trial-*.json")
MLFLOW = StockProgram("mlflow", "*.pkl", "*.pkl", outputs=("best.npy", "loss.txt"))
TRAINER = StockProgram("trainer", "*/optimizer.pt", "*/trainer_state.json", always_resumes=True)
LIGHTNING = StockProgram("lightning", "*/tmp????????", "*/last.ckpt", always_resumes=True)
TORCH = StockProgram("torch", "*/last.pt", "*/last.pt", always_resumes=True)
DCP = StockProgram("dcp", "*.distcp", "*/.metadata", always_resumes=True)
DUCKDB = StockProgram("duckdb", "*.wal", "*/done.txt")
SNAKEMAKE = StockProgram("snakemake", "*/out/*", "out/*.copy.txt", ("out",), needs_section=True)


@dataclass(frozen=True)
class StopScenario:
    """A program, and the end of each of its runs but the last."""

    program: StockProgram
    stops: tuple[PlannedStop, ...]

    def __str__(self) -> str:
        stops = (f"{stop.cause.name}_{stop.point.name}".lower() for stop in self.stops)
        return "-".join((self.program.name, *stops))

    @property
    def has_short_interval(self) -> bool:
        """Whether the task sets `checkpoint.interval`, which limits what a lost node costs."""
        return any(stop.cause is StopCause.LOST_NODE for stop in self.stops)


@dataclass(frozen=True)
class PauseControl:
    """Configures `library`, the compiled pause.c. Each step before a stop takes `step_ms`."""

    library: Path
    step_ms: int = 0

    def environment(self) -> dict[str, str]:
        """Return the variables of a program."""
        return {
            "HF_HUB_OFFLINE": "1",
            "KERAS_BACKEND": "jax",
            "LD_PRELOAD": str(self.library),
            "MLFLOW_DISABLE_TELEMETRY": "true",
            "OMP_NUM_THREADS": "1",
            "PAUSE_FILE": str(self.library.with_suffix(".txt")),
            "USER": "task",
        }

    def prepare(self, scenario: StopScenario, index: int) -> None:
        """Make the next start pause for `scenario.stops[index]`, if there is one."""
        calls = {
            StopPoint.WITHIN_FILE: f"write {scenario.program.torn_file}",
            StopPoint.BETWEEN_FILES: f"open {scenario.program.next_file}",
        }
        text = ""
        if index < len(scenario.stops):
            stop = scenario.stops[index]
            text = f"{self.step_ms} {stop.step} {calls.get(stop.point, '')}"
        self.library.with_suffix(".txt").write_text(text)


def plan_two_kills(program: StockProgram) -> StopScenario:
    """Kill two runs in a row within the second save, so that no save completes between them."""
    points = (StopPoint.WITHIN_FILE, StopPoint.BETWEEN_FILES)
    return StopScenario(program, tuple(PlannedStop(StopCause.SIGKILL, at, 3) for at in points))


def plan_stops(program: StockProgram, *stops: tuple[StopCause, StopPoint]) -> StopScenario:
    """Spread up to three stops over the program's steps, with two saves before each."""
    planned = []
    for run, (cause, point) in enumerate(stops, 1):
        step = 4 * run if point is StopPoint.AFTER_SAVE else 4 * run + 1
        planned.append(PlannedStop(cause, point, step))
    return StopScenario(program, tuple(planned))
