"""Which objects of a bucket a pin stands for."""

import pytest

from edge_agent.run_files.transfer.listing import ListedFile
from edge_agent.run_files.transfer.worker.pins import pinned_objects


def stored(name: str, modified_s: int, etag: str = "a" * 32) -> ListedFile:
    version = f'"{etag}" {modified_s}'
    return ListedFile(
        name=name, path=name, size=1, version=version, validator=f'"{etag}"', modified_s=modified_s
    )


FIRST = [stored("a", 10), stored("c", 20)]
_, PIN = pinned_objects(FIRST, "")


def test_objects_that_were_added_later_are_left_out() -> None:
    assert pinned_objects([FIRST[0], stored("b", 30), FIRST[1]], PIN) == (FIRST, PIN)


def test_the_same_bytes_may_be_uploaded_again() -> None:
    again = [stored("a", 30), stored("c", 30)]
    assert pinned_objects(again, PIN) == (again, PIN)


@pytest.mark.parametrize(
    "objects",
    [[FIRST[0]], [FIRST[0], stored("c", 30, "b" * 32)], [FIRST[0], stored("c", 20, "b" * 32)]],
)
def test_a_deleted_or_overwritten_object_gives_another_pin(objects: list[ListedFile]) -> None:
    assert pinned_objects(objects, PIN)[1] != PIN


@pytest.mark.parametrize("etag", ["1", "0" * 32 + "-1"])
def test_a_constant_etag_does_not_hide_a_change(etag: str) -> None:
    _, pin = pinned_objects([stored("a", 10, etag)], "")
    assert pinned_objects([stored("a", 11, etag)], pin)[1] != pin
