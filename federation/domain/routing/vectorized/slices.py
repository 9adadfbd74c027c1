"""A slice holds the rows that changed since a journal position.

Many candidate sets process the same changes. The slice extracts those rows once, and computes the
fit once for each resource request.
"""

import numpy as np
from numpy.typing import NDArray

from federation.domain.routing import fitting
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.filters import FILTERS
from federation.domain.routing.lending import lendable_units
from federation.domain.routing.vectorized.columns import NO_KIND, Columns, Ints
from federation.domain.routing.weights import Floats
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value
from intertie.model.pool import ResourceRequest

Bits = NDArray[np.uint16]
Flags = NDArray[np.bool_]
Rows = NDArray[np.int64]

BIT = {row.name: np.uint16(1 << number) for number, row in enumerate(FILTERS)}
PASSED = np.uint16(0)


class Fit(Value, frozen=True):
    """By row: free units, capacity, and the first slot that fits (-1 if too few nodes do).

    `fails` has the bits of the state, reachable and capability filters.
    """

    fails: Bits
    free: Rows
    capacity: Rows
    slot: Rows


class Slice:
    """Copies of some rows of the columns, with cached results."""

    def __init__(self, columns: Columns, rows: Rows, facts: RoutingInputs) -> None:
        self.rows = rows
        self.factors: dict[object, Floats] = {}
        self._columns = columns
        assert len(rows) <= len(columns), "more rows than regions"
        self._kind = columns.kind[rows]
        self._slots = {name: column[rows] for name, column in columns.slots.items()}
        self._devices: dict[int, Rows] = {}
        self._fits: dict[tuple[ResourceRequest, int], Fit] = {}
        age = facts.now.boot_ns - columns.summary_ns[rows]
        fresh = columns.reachable[rows] & (age <= facts.timing.summary_max_age_ms * NS_PER_MS)
        self._fails: Bits = np.where(columns.active[rows], PASSED, BIT["state"])
        self._fails |= np.where(fresh, PASSED, BIT["reachable"])

    def fit(self, request: ResourceRequest, home_row: int) -> Fit:
        """Return the fit of each row. Lending does not limit `home_row`, which is -1 for none."""
        cached = self._fits.get((request, home_row))
        if cached is None:
            cached = self._fits[request, home_row] = self._count(request, home_row)
        return cached

    def _count(self, request: ResourceRequest, home_row: int) -> Fit:
        fit = self._fit_request(request)
        for at, row in enumerate(self.rows.tolist() if self._columns.lending else ()):
            terms = self._columns.lending.get(row)
            if terms is not None and row != home_row and fit.slot[at] >= 0:
                fit.free[at] = min(fit.free[at], lendable_units(request, terms))
        return fit

    def _fit_request(self, request: ResourceRequest) -> Fit:
        if not fitting.is_simple(request):
            return self._fit_row_by_row(request)
        slots, nodes = self._slots, self._slots["nodes"]
        is_compatible_kind = compatible_kinds(self._columns, request)[self._kind]
        is_compatible_kind &= slots["max_disk"] >= request.disk
        memory: int | Ints = request.memory
        if request.device_memory:  # As `extra_host_memory`.
            total = request.memory + request.devices * request.device_memory
            memory = np.where(request.device_memory < slots["unified_memory"], total, memory)
        per_node = np.minimum(slots["max_cpu"] // request.cpu, slots["max_memory"] // memory)
        units = np.minimum(slots["free_cpu"] // request.cpu, slots["free_memory"] // memory)
        if request.disk:
            np.minimum(units, slots["free_disk"] // request.disk, out=units)
        if request.devices:
            is_compatible_kind &= slots["device_memory"] >= request.device_memory
            np.minimum(per_node, slots["max_devices"] // request.devices, out=per_node)
            np.minimum(units, self._device_units(request.devices), out=units)
        per_node *= is_compatible_kind
        fits = np.minimum(per_node, 1)
        is_feasible = _by_row(nodes, fits) >= request.nodes
        return Fit(
            fails=np.where(is_feasible, self._fails, self._fails | BIT["capability"]),
            free=_by_row(units, fits) // request.nodes,
            capacity=_by_row(nodes, per_node) // request.nodes,
            slot=np.where(is_feasible, fits.argmax(axis=1), -1),
        )

    def _fit_row_by_row(self, request: ResourceRequest) -> Fit:
        """Apply the rules for shares, interconnects and network domains, which have no arrays."""
        table = np.zeros((3, len(self.rows)), np.int64)
        for at, row in enumerate(self.rows.tolist()):
            classes = self._columns.classes[row]
            first = fitting.first_fit(request, classes)
            table[:, at] = (
                fitting.free_units(request, classes),
                fitting.capacity_units(request, classes),
                classes.index(first) if first is not None else -1,
            )
        fails = np.where(table[2] >= 0, self._fails, self._fails | BIT["capability"])
        return Fit(fails, *table)

    def _device_units(self, devices: int) -> Rows:
        units = self._devices.get(devices)
        if units is None:
            units = self._devices[devices] = self._columns.device_units(devices, self.rows)
        return units


def _by_row(a: Ints, b: Ints) -> Rows:
    """Return the sum of products over the slots of each row."""
    sums: Rows = np.einsum("ij,ij->i", a, b)
    return sums


def either_fit(first: Fit, second: Fit) -> Fit:
    """Combine two variants. In each row, the one that fits and fails fewer filters counts.

    Where they are equal in that, the larger numbers of units count.
    """
    one, other = (
        np.where(fit.slot < 0, len(BIT), sum((fit.fails & bit) > 0 for bit in BIT.values()))
        for fit in (first, second)
    )
    is_first, is_second = one <= other, other <= one
    return Fit(
        fails=np.where(is_first, first.fails, second.fails),
        free=np.maximum(first.free * is_first, second.free * is_second),
        capacity=np.maximum(first.capacity * is_first, second.capacity * is_second),
        slot=np.where(is_first, first.slot, second.slot),
    )


def compatible_kinds(columns: Columns, request: ResourceRequest) -> Flags:
    """Return which node kinds are compatible with a request. The columns cache the result."""
    known = columns.compatible_kinds.get(request)
    if known is None or len(known) < len(columns.kinds):
        start = 0 if known is None else len(known)
        added = np.array(
            [fitting.is_compatible(request, kind) for kind in columns.kinds[start:]], bool
        )
        known = added if known is None else np.concatenate([known, added])
        known[NO_KIND] = False
        if len(columns.compatible_kinds) >= MAX_CACHED_REQUESTS:
            columns.compatible_kinds.clear()
        columns.compatible_kinds[request] = known
    return known


MAX_CACHED_REQUESTS = 10_000
