"""Track which regions need an uploaded file or tree.

A digest is not a secret, so knowing it grants no access. A project may read or reference a blob
after it has uploaded the bytes. A region may read it while one of its live tasks needs it.
"""

from collections import Counter
from collections.abc import Iterator, Mapping

from federation.domain.task_state.lifecycle import spec_of
from intertie.model.inputs import (
    class_of,
    digest_of,
    items_of,
    uploaded_digests,
)
from intertie.model.spec import TaskSpec
from intertie.model.task import Task

MAX_ENDED_PAYLOADS = 100_000


def blobs_of(spec: TaskSpec) -> Iterator[tuple[str, str, int]]:
    """Yield the field, digest and size (0 if not given) of each blob that a spec references."""
    if spec.payload is not None:
        return
    for number, ref in enumerate(spec.run.files):
        if ref.sha256:
            yield f"run.files[{number}].sha256", ref.sha256, ref.size
    for field, item in items_of(spec):
        if sha256 := digest_of(item):
            yield f"{field}.uri", sha256, item.size


def digests_of(spec: TaskSpec) -> set[str]:
    """Return the digests of a spec's blobs, or of its payload if regions store that."""
    return {spec.payload.sha256} if spec.payload else uploaded_digests(spec)


class BlobUsage:
    """Reference counts of blobs by region. Tasks without a region count under "".

    An array and the members that share its spec have the same files, of which there may be
    thousands. They therefore count as one reference per region.

    `classified` maps each blob that has a data class to the IDs of the live tasks that use it.
    """

    def __init__(self) -> None:
        self._counts: dict[str, dict[str, int]] = {}
        self._members: Counter[tuple[str, str]] = Counter()
        self.classified: dict[str, set[str]] = {}
        self._ended_payloads: dict[str, int] = {}

    def __contains__(self, sha256: object) -> bool:
        """Return whether any live task needs the blob."""
        return sha256 in self._counts

    def claims_payload(self, sha256: str, since_ms: int) -> bool:
        """Return whether a live task uses a payload, or one that ended after `since_ms` (UTC).

        Ended tasks are remembered only in memory. The region that ran a task keeps its payload
        regardless.
        """
        return sha256 in self._counts or self._ended_payloads.get(sha256, 0) > since_ms

    def is_needed_at(self, region: str, sha256: str) -> bool:
        """Return whether a live task at the region needs the blob."""
        return region in self._counts.get(sha256, ())

    def counts(self) -> Mapping[str, Mapping[str, int]]:
        """Return the number of references by digest and region."""
        return self._counts

    def on_task_change(self, before: Task | None, task: Task) -> None:
        """Update the counts after a task was added, changed its region, or ended."""
        after = None if task.is_final else task
        if after is None and (payload := spec_of(task).payload) is not None:
            self._ended_payloads[payload.sha256] = task.ended_ms
            if len(self._ended_payloads) > MAX_ENDED_PAYLOADS:
                del self._ended_payloads[next(iter(self._ended_payloads))]
        if before is None or after is None:
            self._track_classified(task, is_live=after is not None)
        elif (before.region, before.spec_ref) == (after.region, after.spec_ref) and (
            before.spec is after.spec
        ):
            return
        if after is not None:
            self._count_task(after, after.region, 1)
        if before is not None:
            self._count_task(before, before.region, -1)

    def _count_task(self, task: Task, region: str, delta: int) -> None:
        if task.spec_ref:
            key = (task.spec_ref, region)
            before = self._members.pop(key, 0)
            if after := before + delta:
                self._members[key] = after
            if before and after:
                return
        for sha256 in digests_of(spec_of(task)):
            self._count(sha256, region, delta)

    def _track_classified(self, task: Task, *, is_live: bool) -> None:
        spec = spec_of(task)
        if not (spec.data or spec.model_weights):
            return
        items = (item for _, item in items_of(spec) if class_of(spec, item))
        for sha256 in set(map(digest_of, items)) - {""}:
            tasks = self.classified.setdefault(sha256, set())
            (tasks.add if is_live else tasks.discard)(task.id)
            if not tasks:
                del self.classified[sha256]

    def _count(self, sha256: str, region: str, delta: int) -> None:
        regions = self._counts.setdefault(sha256, {})
        count = regions.get(region, 0) + delta
        assert count >= 0, "negative reference count"
        if count:
            regions[region] = count
            return
        del regions[region]
        if not regions:
            del self._counts[sha256]
