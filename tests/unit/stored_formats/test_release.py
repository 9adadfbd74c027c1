"""Data that a release wrote must stay readable. Never regenerate tests/data/stores-*."""

import json
import re
from pathlib import Path

import pytest
from sqlalchemy import create_mock_engine
from sqlalchemy.schema import CreateTable

from intertie.model.chunks import CHUNK_BYTES, digest_of_chunks
from intertie.model.manifest import EMPTY_MANIFEST
from serverlib.blobs.references import _key_of
from serverlib.store.sql import schema_1
from tests.unit.stored_formats.golden import round_trip, stored_types
from tests.unit.stored_formats.test_stored_formats import field_paths

DATA = Path(__file__).parents[2] / "data"
RELEASE = DATA / "stores-0.6.1"
REMOVED_FIELDS = {
    *("asked_to_copy", "is_cataloged", "borrowed", "restores_own", "checkpoint_shards"),
    "same_user",  # Only the cluster of the old demo set it.
}
"""The migration has moved their values, or only a merged gang has used them."""
MOVED = {
    "edge_agent.snapshots.Restored": "edge_agent.run_files.Restored",
    "intertie.identity.Issuance": "serverlib.identity.Issuance",
    "intertie.model.HighWater": "serverlib.model.HighWater",
    "intertie.model.PilotRecord": "serverlib.model.PilotRecord",
    "intertie.model.StartRun": "serverlib.model.StartRun",
    "intertie.model.UsageSample": "serverlib.model.UsageSample",
}
"""Today's labels of the types that have moved since a release. No store contains a label."""


def describe_schema(database: str) -> str:
    dialect = create_mock_engine(f"{database}://", print).dialect
    lines = []
    for table in schema_1.metadata.sorted_tables:
        lines += str(CreateTable(table).compile(dialect=dialect)).splitlines()
        lines += sorted(f"INDEX {each.name} {each.columns.keys()}" for each in table.indexes)
    return "".join(f"{line.strip()}\n" for line in lines if line)


@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
def test_the_released_tables_are_unchanged(database: str) -> None:
    released = (RELEASE / f"{database}.txt").read_text()
    assert describe_schema(database) == released, "add a migration instead"


def test_released_rows_keep_all_their_fields() -> None:
    for label, row in json.loads((RELEASE / "rows.json").read_text())["rows"].items():
        if label == "federation.domain.CopyingTask":  # The migration deletes these rows.
            continue
        written = round_trip(stored_types()[MOVED.get(label, label)], row)
        lost = set(field_paths(row, label)) - set(field_paths(written, label))
        assert not [path for path in lost if REMOVED_FIELDS.isdisjoint(re.findall(r"\w+", path))]


@pytest.mark.parametrize("release", ["stores-0.7.0", "stores-0.8.0"])
def test_rows_of_later_releases_keep_all_their_fields(release: str) -> None:
    for label, row in json.loads((DATA / release / "rows.json").read_text())["rows"].items():
        written = round_trip(stored_types()[MOVED.get(label, label)], row)
        assert set(field_paths(row, label)) <= set(field_paths(written, label))


def test_stored_digests_and_keys_are_unchanged() -> None:
    assert CHUNK_BYTES == 8 << 20
    assert EMPTY_MANIFEST.startswith("e5eccfdf0ce59ef3")
    assert digest_of_chunks(["a" * 64, "b" * 64]).startswith("9f542b0286de53d2")
    assert _key_of("vision", "tasks/a") == "23fd29b8ad5bdd2ef780ad3397beb668"
