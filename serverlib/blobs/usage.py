"""Report the stored bytes of projects and tasks."""

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Iterator, Sequence

from intertie.base.interfaces import Now
from intertie.model.arrays import MEMBER_DIGITS, array_id_of
from intertie.model.condition import Condition
from intertie.model.names import project_of
from intertie.model.storage import StorageReport, StoredData
from intertie.model.units import format_size
from serverlib.blobs.references import Reference, References, StorageClass
from serverlib.blobs.space import StoreSpace
from serverlib.telemetry.metrics import STORED_BYTES
from serverlib.telemetry.registry import Sample

MAX_OWNERS = 100


async def storage_report(
    references: References, name: str, is_visible: Callable[[str], bool] = lambda _: True
) -> StorageReport:
    """Report on the project, task or array with a full name, or for "" on all visible projects."""
    task = name.partition("/tasks/")[2]
    projects = [project_of(name)] if name else sorted(filter(is_visible, references.usage))
    owned = defaultdict[tuple[str, str], list[Reference]](list)
    for project in projects:
        for reference in await references.below(project, task[:-MEMBER_DIGITS]):
            if task in ("", reference.owner, array_id_of(reference.owner)):
                owned[project, reference.owner].append(reference)
    largest = sorted(owned.values(), key=lambda group: -sum(each.size for each in group))
    items = [item for group in largest[:MAX_OWNERS] async for item in _items(references, group)]
    totals = (each for each in _totals(references) if each.project in projects and not task)
    return StorageReport(
        totals=tuple(totals), items=tuple(items), is_truncated=len(largest) > MAX_OWNERS
    )


def storage_samples(references: References) -> list[Sample]:
    """Return the totals for Prometheus."""
    return [(STORED_BYTES, (t.project, t.storage_class), t.size_bytes) for t in _totals(references)]


async def space_conditions(id_: str, space: StoreSpace, _: Now) -> list[Condition]:
    """Check for `intertie status` whether the store has space for its writers."""
    problem = await space.problem()
    condition = Condition(
        subject=id_,
        name="blob store",
        need="space for all writers",
        have=problem or f"{format_size(space.used())} stored",
        passed=not problem,
        runbook="Blob store full",
    )
    return [condition]


def _totals(references: References) -> Iterator[StoredData]:
    for project, usage in sorted(references.usage.items()):
        for storage_class, size in usage.most_common():
            yield StoredData(project=project, storage_class=storage_class.value, size_bytes=size)


async def _items(references: References, owned: Sequence[Reference]) -> AsyncIterator[StoredData]:
    """Count each blob of one owner for the first class that has it."""
    project = owned[0].project
    seen = set[str]()
    sizes = Counter[StorageClass]()
    for reference in sorted(owned, key=lambda each: list(StorageClass).index(each.storage_class)):
        digests = await references.blobs_of(reference) if len(owned) > 1 else []
        counted = await references.referenced_as(project, seen.intersection(digests))
        sizes[reference.storage_class] += reference.size - sum(counted.values())
        seen.update(digests)
    for storage_class, size in (+sizes).items():
        expires_ms = max(each.expires_ms for each in owned if each.storage_class is storage_class)
        is_renewed = storage_class in (StorageClass.SNAPSHOT, StorageClass.TRANSFER)
        yield StoredData(
            project=project,
            owner=owned[0].owner,
            storage_class=storage_class.value,
            size_bytes=size,
            expires_ms=0 if is_renewed else expires_ms,
        )
