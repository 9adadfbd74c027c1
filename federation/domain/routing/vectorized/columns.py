"""Region summaries as arrays: one row per region, and one slot per node class.

A journal lists the changed rows, so a new summary makes each candidate set evaluate one row instead
of all. Node kinds and jurisdictions have few distinct values and are stored as numbers.
"""

import heapq
from collections.abc import Iterable, Mapping

import numpy as np
from numpy.typing import NDArray

from federation.domain.membership.fleet import FleetMember
from intertie.base.interfaces import NS_PER_MS, Now
from intertie.model.pool import LendingTerms, NodeClass, ResourceRequest
from intertie.model.states import RegionState
from serverlib.model.federation_session import RegionHello
from serverlib.rules.capability.matching import nominal_memory

Ints = NDArray[np.int64]
NO_KIND = 0
BEFORE_JOURNAL = -1
"""A position before the start of the journal."""
_BY_ROW = (
    "active",
    "reachable",
    "summary_ns",
    "health",
    "inflight",
    "place",
    "saturation",
)
_FREE = ("nodes", "free_cpu", "free_memory", "free_disk")
_SIZES = ("max_cpu", "max_memory", "max_disk", "max_devices", "device_memory", "unified_memory")


class Columns:
    """The arrays and their journal. A row also changes when its summary exceeds `max_age_ms`."""

    def __init__(self, max_age_ms: int) -> None:
        self.regions: list[str] = []
        self.index: dict[str, int] = {}
        self.kinds: list[NodeClass] = [NodeClass(architecture="")]
        self.places: list[str] = []
        self._max_age_ns = max_age_ms * NS_PER_MS
        self._kind_of: dict[object, int] = {}
        self._place_of: dict[str, int] = {}
        self.classes: dict[int, tuple[NodeClass, ...]] = {}
        self.lending: dict[int, LendingTerms] = {}
        self.hellos: dict[str, RegionHello] = {}
        self.compatible_kinds: dict[ResourceRequest, NDArray[np.bool_]] = {}
        self.loads = 0
        self._journal: list[int] = []
        self._dropped = 0
        self._expiry: list[tuple[int, int]] = []
        self._blocks: dict[int, Ints] = {}
        self._allocate(16, 1)

    def _allocate(self, rows: int, slots: int) -> None:
        self.active = np.zeros(rows, bool)
        self.reachable = np.zeros(rows, bool)
        self.summary_ns = np.zeros(rows, np.int64)
        self.health = np.zeros(rows)
        # One column for tasks without devices, and one for tasks with devices.
        self.saturation = np.zeros((rows, 2))
        self.inflight = np.zeros(rows)
        self.place = np.zeros(rows, np.int64)
        self.kind: Ints = np.zeros((rows, slots), np.int64)
        self.slots: dict[str, Ints] = {
            name: np.zeros((rows, slots), np.int64) for name in (*_FREE, *_SIZES)
        }

    def __len__(self) -> int:
        return len(self.regions)

    @property
    def width(self) -> int:
        """The number of slots per row."""
        return int(self.kind.shape[1])

    # --- changes ---------------------------------------------------------------------------------

    def update(self, members: Mapping[str, FleetMember], regions: Iterable[str]) -> None:
        """Rewrite the rows of the changed regions."""
        for region in regions:
            row = self.index.get(region)
            if row is None:
                row = self._add(region)
            self._fill(row, members[region])
            self._journal.append(row)
        if len(self.kinds) > 64 + 2 * self.kind.size:
            self._compact_kinds()
        if len(self._journal) > 64 + 4 * len(self.regions):
            keep = len(self.regions)
            self._dropped += len(self._journal) - keep
            del self._journal[:-keep]

    def update_load(self, members: Mapping[str, FleetMember], loaded: Iterable[str]) -> None:
        """Update only the in-flight count and the summary time of these regions."""
        assert all(region in self.index for region in loaded), "a region has no row"
        for region in loaded:
            row, member = self.index[region], members[region]
            if self.inflight[row] != member.inflight:
                self.inflight[row] = member.inflight
                self.loads += 1
            if self.summary_ns[row] != member.summary_ns:
                self._age(row, member)

    def advance(self, now: Now) -> None:
        """Add the rows whose summaries have become too old to the journal."""
        while self._expiry and self._expiry[0][0] < now.boot_ns:
            _, row = heapq.heappop(self._expiry)
            if self.summary_ns[row] + self._max_age_ns < now.boot_ns:  # Not renewed since.
                self._journal.append(row)

    @property
    def position(self) -> int:
        """The end of the journal, for a later call of `since`."""
        return self._dropped + len(self._journal)

    def since(self, position: int) -> list[int] | None:
        """Return the rows changed after a position, or None if the journal no longer covers it."""
        assert position <= self.position, "the position is past the end of the journal"
        if position < self._dropped:
            return None
        if position == self._dropped + len(self._journal):
            return []
        return sorted(set(self._journal[position - self._dropped :]))

    def _add(self, region: str) -> int:
        row = self.index[region] = len(self.regions)
        self.regions.append(region)
        if row >= len(self.active):
            self._grow(2 * len(self.active), self.width)
        return row

    def _grow(self, rows: int, slots: int) -> None:
        old = dict(vars(self))
        self._allocate(rows, slots)
        count, width = old["kind"].shape
        for name in _BY_ROW:
            getattr(self, name)[:count] = old[name]
        self.kind[:count, :width] = old["kind"]
        for name, column in old["slots"].items():
            self.slots[name][:count, :width] = column
        for size, column in self._blocks.items():
            self._blocks[size] = np.zeros((rows, slots), np.int64)
            self._blocks[size][:count, :width] = column

    def _fill(self, row: int, member: FleetMember) -> None:
        summary = member.summary
        classes = self.classes[row] = summary.classes if summary is not None else ()
        if len(classes) > self.width:
            self._grow(len(self.active), len(classes))
        self.active[row] = member.state is RegionState.ACTIVE
        self.reachable[row] = bool(member.session) and summary is not None and summary.accepting
        self.health[row] = summary.health if summary is not None else 0.0
        self.inflight[row] = member.inflight
        for column_index, devices in enumerate((False, True)):
            self.saturation[row, column_index] = member.pressure(devices=devices).saturation
        self.lending.pop(row, None)
        if summary is not None and summary.lending is not None:
            self.lending[row] = summary.lending
        self.hellos[member.hello.region] = member.hello
        self.place[row] = self._place(member.hello.jurisdiction)
        self.kind[row, :] = NO_KIND
        self.kind[row, : len(classes)] = [self._kind(c) for c in classes]
        for name, column in self.slots.items():
            column[row, : len(classes)] = [getattr(c, name) for c in classes]
        sold = [nominal_memory(c.device_memory) for c in classes]
        self.slots["device_memory"][row, : len(classes)] = sold
        for column in self._blocks.values():
            column[row, :] = 0
        for slot, c in enumerate(classes):
            for size, nodes in c.free_blocks.items():
                if size not in self._blocks:
                    self._blocks[size] = np.zeros(self.kind.shape, np.int64)
                self._blocks[size][row, slot] = nodes
        self._age(row, member)

    def _age(self, row: int, member: FleetMember) -> None:
        self.summary_ns[row] = member.summary_ns
        if member.summary is not None:
            heapq.heappush(self._expiry, (member.summary_ns + self._max_age_ns, row))

    # --- reads -----------------------------------------------------------------------------------

    def device_units(self, devices: int, rows: Ints) -> Ints:
        """Return how many units of `devices` devices fit into the free blocks, by row and slot."""
        assert devices > 0, "the number of devices must be positive"
        units: Ints = np.zeros((len(rows), self.width), np.int64)
        for size, nodes in self._blocks.items():
            if size >= devices:
                units += nodes[rows] * (size // devices)
        return units

    def _kind(self, c: NodeClass) -> int:
        key = _key(c)
        number = self._kind_of.get(key)
        if number is None:
            number = self._kind_of[key] = len(self.kinds)
            self.kinds.append(c)
        return number

    def _compact_kinds(self) -> None:
        """Drop unused node kinds, which would otherwise pile up as software and tags change."""
        used = np.union1d([NO_KIND], self.kind)
        self.kinds = [self.kinds[number] for number in used.tolist()]
        self._kind_of = {_key(c): number for number, c in enumerate(self.kinds) if number}
        self.kind = np.searchsorted(used, self.kind)
        self.compatible_kinds.clear()

    def _place(self, path: str) -> int:
        number = self._place_of.get(path)
        if number is None:
            number = self._place_of[path] = len(self.places)
            self.places.append(path)
        return number


def _key(c: NodeClass) -> object:
    """Return the identity of a node kind: the fields of a node class that are not numbers."""
    software, tags = frozenset(c.software.items()), frozenset(c.tags.items())
    hardware = (c.architecture, c.vendor, c.model, c.partition, c.is_secondary)
    return hardware, software, tags, c.features
