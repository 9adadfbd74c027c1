"""What a run had installed and what it used (docs/tasks/task-record.md, ADR 63).

The run's region keeps the record with the results. The federation never stores it.
"""

from collections.abc import Iterable, Sequence
from enum import StrEnum

from intertie.base.values import Value, changed
from intertie.model.spec import TaskSpec
from intertie.model.task import ArrayStatus, Task

GIT_COMMIT_ANNOTATION = "intertie.io/git-commit"
"""The commit that was checked out. The uploaded files may differ from it."""
GIT_COMMIT_VARIABLE = "TASK_GIT_COMMIT"
"""Gives the commit to a run. Specs that 0.6 has stored have it in `run.env` under this name."""
CONSTRAINTS_FILE = ".intertie-constraints.txt"
"""In `run.files` of a rerun: the package versions of the earlier run."""
MAX_POINTS = 120
MIN_STEP_MS = 60_000
MAX_SOFTWARE_BYTES = 64 << 10
"""About 1,000 packages."""
_PACKAGE_OVERHEAD_BYTES = 45


def git_commit(spec: TaskSpec) -> str:
    """Return the commit that was checked out when the task's files were uploaded, or ""."""
    return spec.run.env.get(GIT_COMMIT_VARIABLE) or spec.annotations.get(GIT_COMMIT_ANNOTATION, "")


def with_commit(spec: TaskSpec, commit: str) -> TaskSpec:
    """Return a spec whose annotations have this git commit, or none if it is empty."""
    annotations = {**spec.annotations, GIT_COMMIT_ANNOTATION: commit}
    if not commit:
        del annotations[GIT_COMMIT_ANNOTATION]
    env = {name: value for name, value in spec.run.env.items() if name != GIT_COMMIT_VARIABLE}
    return changed(spec, annotations=annotations, run=changed(spec.run, env=env))


def without_annotations(spec: TaskSpec) -> TaskSpec:
    """Return a spec without its annotations and git commit, which may differ for the same task."""
    return changed(with_commit(spec, ""), annotations={})


def image_origins(task: Task, array: ArrayStatus | None) -> dict[str, str]:
    """Return the region that resolved each image digest. Later runs only inherit a digest.

    `array` is the status of the task's array. If 0.6.0 has stored it, it names no region.
    """
    origins = dict(array.image_regions) if array else {}
    for run in task.runs:
        origins.setdefault(run.image_digest, run.region)
    return origins


class PackageOrigin(StrEnum):
    """What has installed a package."""

    SETUP = "setup"
    PROJECT = "project"
    ENVIRONMENT = "environment"
    CONDA = "conda"
    IMAGE = "image"


class InstalledPackage(Value, frozen=True, kw_only=True):
    """A Python or conda package. `url` is set if it came from a repository or a direct link."""

    name: str
    version: str
    origin: PackageOrigin
    url: str = ""

    @property
    def requirement(self) -> str:
        """The line that `pip freeze` would print."""
        return f"{self.name} @ {self.url}" if self.url else f"{self.name}=={self.version}"


class InstalledSoftware(Value, frozen=True, kw_only=True):
    """The packages of a run. `python` is like `3.11`, and `omitted` counts those over the limit."""

    python: str = ""
    packages: tuple[InstalledPackage, ...] = ()
    omitted: int = 0
    layer: str = ""
    """The ID of the layer of `run.build`."""

    def bounded(self) -> "InstalledSoftware":
        """Return a copy with the first packages that fit into `MAX_SOFTWARE_BYTES`."""
        kept = []
        left_bytes = MAX_SOFTWARE_BYTES
        for each in self.packages:
            left_bytes -= len((each.name + each.version + each.url).encode())
            left_bytes -= _PACKAGE_OVERHEAD_BYTES
            if left_bytes < 0:
                break
            kept.append(each)
        omitted = max(0, self.omitted) + len(self.packages) - len(kept)
        return changed(
            self,
            python=self.python[:16],
            layer=self.layer[:32],
            packages=tuple(kept),
            omitted=omitted,
        )


class UsagePoint(Value, frozen=True, kw_only=True):
    """What some ranks used between two UTC times.

    Attributes:
        run_ms: The sum of their run times.
        cpu_ms: The sum of their CPU times.
        memory: The highest reading of one rank in bytes, with its file cache. 0 is unknown.
        device_ms: The part of `run_ms` in which the utilization of the devices is known.
        busy_ms: `device_ms` multiplied by their mean utilization.
        device_memory: The highest reading of one device in bytes.
    """

    start_ms: int
    end_ms: int
    run_ms: int
    cpu_ms: int = 0
    memory: int = 0
    device_ms: int = 0
    busy_ms: int = 0
    device_memory: int | None = None

    @property
    def cores(self) -> float | None:
        """The mean number of CPU cores that a rank used."""
        return self.cpu_ms / self.run_ms if self.run_ms else None

    @property
    def device_utilization(self) -> float | None:
        """The mean utilization of the devices, from 0 to 1."""
        return self.busy_ms / self.device_ms if self.device_ms else None


class RecordedRun(Value, frozen=True, kw_only=True):
    """The software of a run's rank 0, and the usage of all its ranks and placements."""

    software: InstalledSoftware | None = None
    usage: tuple[UsagePoint, ...] = ()
    device_model: str = ""


def combined(points: Sequence[UsagePoint]) -> UsagePoint:
    """Return one point with the sums and the peaks of at least one point."""
    if len(points) == 1:
        return points[0]
    device_memory = (each.device_memory for each in points if each.device_memory is not None)
    return UsagePoint(
        start_ms=min(each.start_ms for each in points),
        end_ms=max(each.end_ms for each in points),
        run_ms=sum(each.run_ms for each in points),
        cpu_ms=sum(each.cpu_ms for each in points),
        memory=max(each.memory for each in points),
        device_ms=sum(each.device_ms for each in points),
        busy_ms=sum(each.busy_ms for each in points),
        device_memory=max(device_memory, default=None),
    )


def usage_series(points: Iterable[UsagePoint]) -> tuple[UsagePoint, ...]:
    """Combine points into at most `MAX_POINTS`, oldest first. Sums and peaks stay exact.

    The points of one step are combined. A step is a minute, and doubles until the series fits.
    """
    ordered = sorted(points, key=lambda point: point.start_ms)
    longest_ms = max((point.end_ms - point.start_ms for point in ordered), default=0)
    step_ms = MIN_STEP_MS
    # A node with a wrong clock has shifted samples, so a point can be up to a minute too long.
    while step_ms + MIN_STEP_MS <= longest_ms:
        step_ms *= 2
    while len({point.start_ms // step_ms for point in ordered}) > MAX_POINTS:
        step_ms *= 2
    steps: dict[int, list[UsagePoint]] = {}
    for point in ordered:
        steps.setdefault(point.start_ms // step_ms, []).append(point)
    return tuple(map(combined, steps.values()))


def is_plausible(record: RecordedRun) -> bool:
    """Return whether a record is within the limits that an intact region applies."""
    if len(record.usage) > MAX_POINTS:
        return False
    for point in record.usage:
        times = (point.start_ms, point.end_ms, point.run_ms, point.cpu_ms, point.device_ms)
        numbers = (*times, point.busy_ms, point.memory, point.device_memory or 0)
        if not all(0 <= number < 1 << 63 for number in numbers):
            return False
    return record.software is None or record.software == record.software.bounded()
