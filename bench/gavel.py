"""The speeds of trainings on three GPU models, from Gavel (Narayanan et al., OSDI 2020)."""

import csv
from collections.abc import Mapping
from typing import NamedTuple

from bench.datasets import DATA
from bench.week import NODE
from intertie.base.values import changed
from intertie.model.pool import NodeCapability

THROUGHPUTS = DATA / "accelerators" / "gavel_throughputs.csv"
V100, P100, K80 = "V100-SXM2-16GB", "P100-PCIE-16GB", "K80"
_COLUMNS = {V100: "v100_steps_per_s", P100: "p100_steps_per_s", K80: "k80_steps_per_s"}


class GavelJob(NamedTuple):
    """A kind of training. `speeds` are by device model, and relative to a V100."""

    name: str
    gpus: int
    speeds: Mapping[str, float]


def read_gavel_jobs() -> list[GavelJob]:
    """Return the trainings that run on all three models."""
    with THROUGHPUTS.open(encoding="utf-8") as file:
        rows = list(csv.DictReader(file))
    jobs = []
    for row in rows:
        steps = {model: float(row[column]) for model, column in _COLUMNS.items()}
        if all(steps.values()):
            speeds = {model: each / steps[V100] for model, each in steps.items()}
            jobs.append(GavelJob(row["job_type"], int(row["num_gpus"]), speeds))
    return jobs


def node_with(model: str) -> NodeCapability:
    """Return a node with eight GPUs of a model."""
    devices = tuple(changed(device, model=model, memory=16 << 30) for device in NODE.devices)
    return changed(NODE, devices=devices)
