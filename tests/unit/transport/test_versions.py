"""Protocol version negotiation."""

import pytest

from intertie.errors import IntertieError, Reason
from intertie.transport.versions import PROTOCOL_MAX, PROTOCOL_MIN, negotiate, software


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
