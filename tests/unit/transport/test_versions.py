"""Protocol version negotiation."""

import pytest

from intertie.errors import IntertieError, Reason
from intertie.transport.versions import (
    PROTOCOL_MAX,
    PROTOCOL_MIN,
    are_compatible,
    negotiate,
    software,
)


def test_the_highest_common_version_is_used() -> None:
    assert negotiate("n1", PROTOCOL_MIN, PROTOCOL_MAX + 3) == PROTOCOL_MAX


@pytest.mark.parametrize("span", [(PROTOCOL_MAX + 1, PROTOCOL_MAX + 2), (-3, PROTOCOL_MIN - 1)])
def test_incompatible_peer_gets_both_version_ranges(span: tuple[int, int]) -> None:
    with pytest.raises(IntertieError) as refusal:
        negotiate("n1", *span)
    assert refusal.value.reason is Reason.VERSION_UNSUPPORTED
    assert refusal.value.metadata["peer"] == f"{span[0]}-{span[1]}"


def test_software_version_is_not_empty() -> None:
    assert software()


@pytest.mark.parametrize(
    ("other", "expected"),
    [("0.3.7", True), ("0.4.0rc1", True), ("1.0.0", True), ("0.1.9", False), ("1.1.0", False)],
)
def test_only_adjacent_releases_are_compatible(other: str, *, expected: bool) -> None:
    assert are_compatible("0.3.0", other) == are_compatible(other, "0.3.0") == expected
