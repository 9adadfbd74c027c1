"""Work out what a store would have after it dropped some data, before it drops any."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping

from intertie.model.partners import tenant_of
from serverlib.blobs.references import (
    MIN_BLOB_BYTES,
    Reference,
    StorageClass,
    StoredBlob,
    recounted,
)


class DropPlan:
    """The data that would go. A blob goes only with its last reference.

    Args:
        usage: The store's current bytes by project and class.
    """

    def __init__(self, usage: Mapping[str, Counter[StorageClass]]) -> None:
        self.freed_bytes = 0
        self._usage = usage
        self._changes = defaultdict[str, Counter[StorageClass]](Counter)
        self._candidates: dict[str, Reference] = {}
        self._blobs: dict[tuple[str, str], StoredBlob] = {}
        self._released_by = defaultdict[tuple[str, str], set[str]](set)
        self._useful: set[str] = set()

    def drop(self, reference: Reference, blobs: Mapping[str, StoredBlob]) -> None:
        """Plan to drop a reference, given all of its blobs by digest."""
        self._candidates[reference.key] = reference
        self.trim(reference, blobs)

    def trim(self, reference: Reference, blobs: Mapping[str, StoredBlob]) -> None:
        """Plan to take some blobs from a reference that stays."""
        project, key = reference.project, reference.key
        for sha256, stored in blobs.items():
            blob = self._blobs.get((project, sha256), stored)
            released_by = self._released_by[project, sha256]
            if key in released_by or reference.storage_class not in blob.counts:
                continue
            released_by.add(key)
            blob = recounted(blob, reference.storage_class, None, self._changes[project])
            self._blobs[project, sha256] = blob
            if not blob.counts:
                self.freed_bytes += max(blob.size, MIN_BLOB_BYTES)
                self._useful.update(released_by)

    def used(self, classes: Iterable[StorageClass], project: str = "") -> int:
        """Return the bytes that one project, or all, would still store in some classes."""
        return sum(
            self._usage[name][each] + self._changes[name][each]
            for each in classes
            for name in ([project] if project else self._usage)
        )

    def next_to_give(
        self, projects: Iterable[str], storage_class: StorageClass, is_home: Callable[[str], bool]
    ) -> str:
        """Return the guest with the most data of a class, or else such a home project."""
        projects = list(projects)
        of_tenant = Counter[str]()
        for project in projects:
            of_tenant[tenant_of(project)] += self.used([storage_class], project)

        def order(project: str) -> tuple[bool, bool, int, int, str]:
            used = self.used([storage_class], project)
            return used > 0, not is_home(project), of_tenant[tenant_of(project)], used, project

        return max(projects, key=order)

    def victims(self) -> list[Reference]:
        """Return the references to drop. Those that would free nothing stay."""
        return [each for key, each in self._candidates.items() if key in self._useful]
