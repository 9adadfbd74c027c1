"""What the federation and the regions store, and for how long (docs/tasks/storage.md)."""

from intertie.base.values import Value

STORAGE_STREAM = "storage"
"""The `stream` of a ReadBytes that asks for a StorageReport."""


class StoredData(Value, frozen=True, kw_only=True):
    """The bytes of one class in one store. status_service.proto describes the fields."""

    region: str = ""
    project: str
    owner: str = ""
    storage_class: str
    size_bytes: int
    expires_ms: int = 0


class StorageReport(Value, frozen=True, kw_only=True):
    """The `totals` of projects, and the `items` of their largest tasks."""

    totals: tuple[StoredData, ...] = ()
    items: tuple[StoredData, ...] = ()
    is_truncated: bool = False
    missing_regions: tuple[str, ...] = ()
