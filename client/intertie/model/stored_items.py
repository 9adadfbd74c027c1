"""What regions store for a task, and where (ADR 57).

proto/intertie/api/federation/v1/stored_item.proto documents every field.
"""

from enum import StrEnum

from intertie.base.values import Value, changed


class ItemKind(StrEnum):
    """A kind of data that is stored, copied and lost as a whole."""

    CHECKPOINT = "CHECKPOINT"
    PAYLOAD = "PAYLOAD"
    RESULTS = "RESULTS"
    LAST_DISK = "LAST_DISK"
    EARLIER_CHECKPOINT = "EARLIER_CHECKPOINT"


RUN_SNAPSHOTS = (ItemKind.LAST_DISK, ItemKind.EARLIER_CHECKPOINT)
"""The snapshots of an ended run that only its user restores."""


class LocationState(StrEnum):
    """What a region has of an item."""

    REQUESTED = "REQUESTED"
    ORIGINAL = "ORIGINAL"
    PROVEN = "PROVEN"
    COPY = "COPY"
    SPARE = "SPARE"
    OUTDATED = "OUTDATED"
    RETIRED = "RETIRED"
    LOST = "LOST"


PRIMARY_STATES = (LocationState.ORIGINAL, LocationState.PROVEN)
COPY_STATES = (LocationState.COPY, LocationState.SPARE)


class ItemLocation(Value, frozen=True, kw_only=True):
    """A region that has an item, had it, or was asked for it."""

    region: str
    state: LocationState
    is_damaged: bool = False

    @property
    def has_data(self) -> bool:
        """Whether a reader may find something there."""
        return self.state not in (LocationState.REQUESTED, LocationState.LOST)

    @property
    def is_intact(self) -> bool:
        """Whether it counts as one of the item's copies."""
        return self.state in PRIMARY_STATES + COPY_STATES and not self.is_damaged


class StoredItem(Value, frozen=True, kw_only=True):
    """One item of a task. `size` is in bytes, and `retry_ms` is a UTC time."""

    kind: ItemKind
    run: int = 0
    sha256: str = ""
    size: int = 0
    wanted_copies: int = 1
    locations: tuple[ItemLocation, ...] = ()
    lacks_copy: bool = False
    problem: str = ""
    failures: int = 0
    retry_ms: int = 0

    @property
    def key(self) -> str:
        """Identifies the item within its task."""
        return f"{self.kind}-{self.run or self.sha256}"

    @property
    def intact_regions(self) -> tuple[str, ...]:
        """The regions that have all of it."""
        return tuple(each.region for each in self.locations if each.is_intact)

    @property
    def intact_primaries(self) -> tuple[str, ...]:
        """The regions that have all of it, and have written it or taken it over."""
        intact = (each for each in self.locations if each.is_intact)
        return tuple(each.region for each in intact if each.state in PRIMARY_STATES)

    @property
    def primary_region(self) -> str:
        """The region that has last taken it over, or else the one that wrote it."""
        primaries = [each for each in self.locations if each.state in PRIMARY_STATES]
        return (primaries or self.locations)[0].region

    def location(self, region: str) -> ItemLocation | None:
        """Return the record of a region."""
        return next((each for each in self.locations if each.region == region), None)

    def with_location(
        self, region: str, state: LocationState, *, is_damaged: bool = False
    ) -> "StoredItem":
        """Add or replace the record of a region. One that has taken the item over comes first."""
        new = ItemLocation(region=region, state=state, is_damaged=is_damaged)
        by_region = {each.region: each for each in self.locations}
        if state is LocationState.PROVEN:
            by_region = {region: new} | by_region
        by_region[region] = new
        return changed(self, locations=tuple(by_region.values()))
