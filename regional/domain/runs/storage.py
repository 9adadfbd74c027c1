"""Count the bytes that each project's closed guest runs keep in the blob root.

A total changes in the commit that closes or purges a run, so a restart needs no scan. Totals are
upper estimates: a file that several runs or snapshots contain is stored once, but counted for each.
See docs/billing/projects.md.
"""

from collections import Counter
from dataclasses import dataclass

from intertie.base.values import Value, changed
from intertie.model.units import format_size
from regional.domain.effects import EffectBuffer
from regional.domain.rows import RETAINED, SHARD
from regional.domain.runs.run import RegionRun
from serverlib.runtime.effects import Erase, Write

MIN_FILE_BYTES = 4096
"""A file takes at least one block of the file system."""


class Retained(Value, frozen=True, kw_only=True):
    """The `size` in bytes that a number of closed `ranks` keep.

    `manifest` is empty for the files that they wrote. Otherwise it names a checkpoint that they
    resumed from and did not replace, which counts once however many ranks keep it.
    """

    project: str
    manifest: str = ""
    size: int
    ranks: int = 1

    @property
    def key(self) -> str:
        """The key of the row."""
        return f"{self.project}/{self.manifest}"


def _retained_by(run: RegionRun) -> tuple[Retained, ...]:
    """Return what an ended rank keeps. Native runs are exempt."""
    if run.native:
        return ()
    files = {f.sha256: f.size for f in (*run.result.logs, *run.result.outputs) if f.sha256}
    own = sum(max(size, MIN_FILE_BYTES) for size in files.values())
    parts, ref = [], run.checkpoint
    is_in_s3 = bool(run.spec.checkpoint and run.spec.checkpoint.uri)
    if (passed_over := run.passed_over) is not None and not is_in_s3:
        size = passed_over.size
        if ref is not None and (ref.token, ref.step) == (passed_over.token, passed_over.step):
            size = max(0, size - ref.size)  # The checkpoint is a part of it.
        own += size // run.resources.nodes
    if ref is not None and not is_in_s3:
        size = sum(snapshot.size for snapshot in ref.snapshots)
        if ref.token.epoch == run.token.epoch:
            own += size // run.resources.nodes  # A snapshot's size covers all ranks.
        else:  # The key must determine the size, so it names both snapshots.
            manifest = "+".join(snapshot.manifests[0] for snapshot in ref.snapshots)
            parts.append(Retained(project=run.project, manifest=manifest, size=size))
    return (*parts, Retained(project=run.project, size=own)) if own else tuple(parts)


@dataclass(eq=False)
class ProjectStorage:
    """Keeps the totals, and decides which projects have reached `max_bytes`."""

    effects: EffectBuffer
    max_bytes: int

    def __post_init__(self) -> None:
        self._rows: dict[str, Retained] = {}
        self._totals: Counter[str] = Counter()

    def load(self, row: Retained) -> None:
        """Load a stored row."""
        self._rows[row.key] = row
        self._totals[row.project] += row.size

    def add(self, run: RegionRun) -> None:
        """Count what a closed rank keeps."""
        for part in _retained_by(run):
            self._change(part, 1)

    def remove(self, run: RegionRun) -> None:
        """Stop counting what a purged rank kept."""
        for part in _retained_by(run):
            self._change(part, -1)

    def refusal(self, project: str) -> str:
        """Return why the project gets no new runs, or "" if it is below the limit."""
        if (used := self._totals[project]) < self.max_bytes:
            return ""
        return (
            f"project {project} keeps {format_size(used)} of outputs, checkpoints and logs there, "
            f"and `retention.max_project_bytes` is {format_size(self.max_bytes)}; "
            "`intertie task delete` frees space"
        )

    def _change(self, part: Retained, sign: int) -> None:
        old = self._rows.pop(part.key, None) or changed(part, size=0, ranks=0)
        self._totals[part.project] -= old.size
        if old.ranks + sign <= 0:
            self.effects.emit(Erase(SHARD, RETAINED, part.key))
            return
        size = part.size if part.manifest else max(0, old.size + sign * part.size)
        row = changed(old, size=size, ranks=old.ranks + sign)
        self.load(row)
        self.effects.emit(Write(SHARD, RETAINED, row.key, row))
