"""The rows of the columns that changed together, with what does not depend on the class of a task.

Many candidate sets follow the same changes: what they all read is gathered once, and classes of
the same shape count room once.
"""

import numpy as np
from numpy.typing import NDArray

from federation.domain.routing.facts import Facts
from federation.domain.routing.filters import FILTERS
from federation.domain.routing.fitting import suits
from federation.domain.routing.lending import left_units
from federation.domain.routing.vectorized.columns import NO_KIND, Columns, Ints
from federation.domain.routing.weights import Floats
from intertie.model.pool import ResourceRequest
from intertie.ports import NS_PER_MS
from intertie.values import Value

Bits = NDArray[np.uint16]
Flags = NDArray[np.bool_]
Rows = NDArray[np.int64]

BIT = {row.name: np.uint16(1 << number) for number, row in enumerate(FILTERS)}
HOLDS = np.uint16(0)


class Room(Value, frozen=True):
    """By row: free units, capacity, the first variant that fits (-1: none), and its first slot.

    `fails` has the bits of the filters that ask no more of a task than its shapes.
    """

    fails: Bits
    free: Rows
    capacity: Rows
    variant: Rows
    slot: Rows


class Slice:
    """See the module's text."""

    def __init__(self, columns: Columns, rows: Rows, facts: Facts) -> None:
        self.rows = rows
        self.factors: dict[object, Floats] = {}
        self._columns = columns
        assert len(rows) <= len(columns), "each row once"
        self._kind = columns.kind[rows]
        self._slots = {name: column[rows] for name, column in columns.slots.items()}
        self._devices: dict[int, Rows] = {}
        self._rooms: dict[tuple[ResourceRequest, ...], Room] = {}
        age = facts.now.boot_ns - columns.summary_ns[rows]
        fresh = columns.reachable[rows] & (age <= facts.timing.summary_max_age_ms * NS_PER_MS)
        self._fails: Bits = np.where(columns.active[rows], HOLDS, BIT["state"])
        self._fails |= np.where(fresh, HOLDS, BIT["reachable"])

    def room(self, shapes: tuple[ResourceRequest, ...]) -> Room:
        """Room for a task that may run in any of these shapes, the first before the others."""
        found = self._rooms.get(shapes)
        if found is None:
            found = self._rooms[shapes] = self._count(shapes)
        return found

    def _count(self, shapes: tuple[ResourceRequest, ...]) -> Room:
        room = self._of_shape(shapes[0])
        for number, shape in enumerate(shapes[1:], start=1):
            room = _first(room, self._of_shape(shape), number)
        for at, row in enumerate(self.rows.tolist() if self._columns.lending else ()):
            terms = self._columns.lending.get(row)
            if terms is not None and room.variant[at] >= 0:
                shape = shapes[room.variant[at]]
                room.free[at] = min(room.free[at], left_units(shape, terms))
        return room

    def _of_shape(self, shape: ResourceRequest) -> Room:
        slots, nodes = self._slots, self._slots["nodes"]
        able_kind = kinds_that_suit(self._columns, shape)[self._kind]
        able_kind &= slots["max_disk"] >= shape.disk
        most = np.minimum(slots["max_cpu"] // shape.cpu, slots["max_memory"] // shape.memory)
        units = np.minimum(slots["free_cpu"] // shape.cpu, slots["free_memory"] // shape.memory)
        if shape.devices:
            able_kind &= slots["device_memory"] >= shape.device_memory
            np.minimum(most, slots["max_devices"] // shape.devices, out=most)
            np.minimum(units, self._device_units(shape.devices), out=units)
        most *= able_kind
        fits = np.minimum(most, 1)
        able = _by_row(nodes, fits) >= shape.nodes
        return Room(
            fails=np.where(able, self._fails, self._fails | BIT["capability"]),
            free=_by_row(units, fits) // shape.nodes,
            capacity=_by_row(nodes, most) // shape.nodes,
            variant=np.where(able, 0, -1),
            slot=fits.argmax(axis=1),
        )

    def _device_units(self, devices: int) -> Rows:
        units = self._devices.get(devices)
        if units is None:
            units = self._devices[devices] = self._columns.device_units(devices, self.rows)
        return units


def _by_row(a: Ints, b: Ints) -> Rows:
    """Sums of products over the slots of each row."""
    sums: Rows = np.einsum("ij,ij->i", a, b)
    return sums


def _first(room: Room, other: Room, number: int) -> Room:
    """The room for a task whose next variant, of this number, has other room."""
    has = room.variant >= 0
    return Room(
        fails=np.where(has, room.fails, other.fails),
        free=np.where(has, room.free, other.free),
        capacity=np.where(has, room.capacity, other.capacity),
        variant=np.where(has, room.variant, np.where(other.variant >= 0, number, -1)),
        slot=np.where(has, room.slot, other.slot),
    )


def kinds_that_suit(columns: Columns, shape: ResourceRequest) -> Flags:
    """Which kinds of nodes can run a shape, whatever their size; kept with the columns."""
    known = columns.suited.get(shape)
    if known is None or len(known) < len(columns.kinds):
        start = 0 if known is None else len(known)
        more = np.array([suits(shape, kind) for kind in columns.kinds[start:]], bool)
        known = more if known is None else np.concatenate([known, more])
        known[NO_KIND] = False
        if len(columns.suited) >= MAX_SHAPES:
            columns.suited.clear()
        columns.suited[shape] = known
    return known


MAX_SHAPES = 10_000
