"""Resource names, task IDs and shard assignment."""

import uuid
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from intertie.errors import CallerError
from intertie.model.names import (
    SHARDS,
    RunName,
    TaskName,
    full_name,
    order_of_id,
    parse_region,
    shard_of,
    shard_of_id,
    task_id,
)

UUID = "01890a5d-ac96-774b-bcce-b302099a8057"
PROJECTS = st.from_regex(r"[a-z][a-z0-9-]{1,62}", fullmatch=True)


def test_shard_function_is_stable() -> None:
    assert SHARDS == 64
    assert shard_of("vision", UUID) == 23
    assert shard_of("vision", UUID, 7) == 4


@given(PROJECTS, st.uuids())
def test_task_id_encodes_its_shard(project: str, request: uuid.UUID) -> None:
    shard = shard_of(project, str(request))
    assert 0 <= shard < SHARDS
    assert shard_of_id(task_id(shard, UUID)) == shard


def test_requests_spread_evenly_over_the_shards() -> None:
    counts = Counter(shard_of("vision", str(i)) for i in range(6400))
    assert len(counts) == SHARDS
    assert min(counts.values()) > 60
    assert max(counts.values()) < 150


def test_ids_sort_by_time_across_shards() -> None:
    later = "01890a5e" + UUID[8:]
    assert order_of_id(task_id(63, UUID)) < order_of_id(task_id(0, later))


@given(PROJECTS, st.integers(0, SHARDS - 1), st.uuids(), st.integers(1, 999_999))
def test_names_round_trip(project: str, shard: int, id_: uuid.UUID, n: int) -> None:
    name = TaskName(project, task_id(shard, str(id_)))
    assert TaskName.parse(str(name)) == name
    assert name.shard == shard
    assert RunName.parse(str(RunName(name, n))) == RunName(name, n)


def test_full_name_accepts_id_or_full_name() -> None:
    assert full_name("regions", "eu") == full_name("regions", "regions/eu") == "regions/eu"


@pytest.mark.parametrize(
    "text",
    [
        "",
        "vision",
        f"projects/vision/tasks/{UUID}",
        f"projects/Vision/tasks/09-{UUID}",
        f"projects/v/tasks/09-{UUID}",
        f"projects/vision/tasks/09-{UUID.upper()}",
        f"projects/vision/tasks/09-{UUID}/",
        f"projects/vision/tasks/09-{UUID}\n",
        f"projects/vision/tasks/09-{UUID}/runs/1",
    ],
)
def test_malformed_task_name_is_rejected(text: str) -> None:
    with pytest.raises(CallerError) as caught:
        TaskName.parse(text, "parent")
    assert caught.value.fields[0].field == "parent"


@pytest.mark.parametrize("n", ["0", "01", "-1", "1000000", "x", ""])
def test_invalid_run_number_is_rejected(n: str) -> None:
    with pytest.raises(CallerError):
        RunName.parse(f"projects/vision/tasks/09-{UUID}/runs/{n}")


def test_invalid_region_id_error_describes_a_valid_id() -> None:
    assert parse_region("regions/suzhou") == "suzhou"
    with pytest.raises(CallerError, match="'Suzhou' is not a valid region ID") as caught:
        parse_region("regions/Suzhou")
    assert "lowercase letters, digits and hyphens" in caught.value.remedy
