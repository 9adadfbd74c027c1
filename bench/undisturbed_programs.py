"""The programs of `undisturbed.py`, and their task files.

Each script is in `tests/data/checkpoints/same_result`, and prints `step N:` before each of its
16 steps.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.differential.same_result.scenarios import SCRIPTS
from tools.environment import ML_VENV

ML_PYTHON = ML_VENV / "bin" / "python"
_LARGE = {"memory": "1GiB"}


@dataclass(frozen=True)
class Workload:
    """A program, or a pipeline whose last step has the result.

    Attributes:
        name: Also the name of its script, unless it has `scripts`.
        main_file: A glob for a file without which the result is wrong.
        content: The lines of that file, where they are known without running the program.
        fields: What its task file has besides `run` and `resources`.
        resources: Those that differ from the defaults, except the CPU.
        cpu_weight: Its part of the node's cores, by how long its libraries take to load.
        scripts: The steps of a pipeline. Each reads the result of the one before.
        stop_steps: The steps in which it may be interrupted.
        ignored: Globs for the files that also differ after a restart on one machine.
        is_correct: False if the program has a bug, so that it is right to stop it.
    """

    name: str
    main_file: str
    content: Sequence[str] = ()
    fields: Mapping[str, Any] = field(default_factory=dict)
    resources: Mapping[str, str] = field(default_factory=dict)
    cpu_weight: int = 1
    scripts: Sequence[str] = ()
    stop_steps: Sequence[int] = range(2, 15)
    ignored: Sequence[str] = ()
    is_correct: bool = True

    @property
    def script_files(self) -> list[Path]:
        return [SCRIPTS / f"{name}_job.py" for name in self.scripts or [self.name]]

    def task_files(self, env: Mapping[str, str], cpu: float) -> list[dict[str, Any]]:
        """Return the document of each step. Its script is in the directory of its name."""
        launcher = ML_PYTHON.with_name("torchrun") if "gang" in self.fields else ML_PYTHON
        documents: list[dict[str, Any]] = []
        for script in self.script_files:
            run = {"command": [str(launcher), script.name], "workdir": script.stem, "env": env}
            resources = {"cpu": f"{cpu:.3f}", **self.resources}
            document = {"name": script.stem, "run": run, "resources": resources, **self.fields}
            if documents:
                document["data"] = [{"name": "samples", "uri": f"task:{documents[-1]['name']}"}]
            documents.append(document)
        return documents


WORKLOADS = (
    Workload("pyarrow", "dataset/*.parquet"),
    Workload(
        "pyarrow_with_checkpoint",
        "dataset/*.parquet",
        fields={"checkpoint": {}},
        scripts=["pyarrow"],
    ),
    Workload("duckdb_export", "export/shard=0/*.parquet"),
    Workload("duckdb", "rows.txt"),
    Workload("trainer", "model.safetensors", resources=_LARGE, cpu_weight=4),
    Workload(
        "trainer_without_resume", "_checkpoint/model.safetensors", resources=_LARGE, cpu_weight=4
    ),
    Workload("appender", "rows.txt", [f"row {n}" for n in range(16)], is_correct=False),
    Workload("xgboost_without_resume", "rows.txt", is_correct=False),
    # Between two saves, it repeats rows after any crash, also on one machine.
    Workload("inference", "predictions.jsonl", stop_steps=range(2, 15, 2)),
    Workload("large_model", "_checkpoint/model.npy"),
    Workload("torch", "weight.txt", resources=_LARGE, cpu_weight=2),
    Workload("dcp", "weight.txt", resources=_LARGE, cpu_weight=2),
    Workload(
        "lightning",
        "weights.txt",
        resources=_LARGE,
        cpu_weight=4,
        ignored=["_checkpoint/lightning_logs/*"],
    ),
    Workload(
        "xgboost",
        "out/final.json",
        fields={"checkpoint": {}, "outputs": [{"path": "out"}]},
        ignored=["out/model_*.ubj"],  # XGBoost does not save the first round after any start.
    ),
    Workload(
        "gang",
        "weight-1.txt",
        fields={"gang": {"nodes": 2}},
        resources={**_LARGE, "disk": "512MiB"},  # so that a rank fits the small node
        cpu_weight=4,
    ),
    Workload(
        "pipeline",
        "total.txt",
        [f"10101 samples, sum {sum(range(10_101))}"],
        scripts=["split", "count"],
    ),
)
