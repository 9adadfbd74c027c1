"""A refused prefetch only makes a read slow, so no other test would notice one that is too long."""

import pytest

from intertie.model.member_outputs import MAX_MEMBER_FILES, MemberRead
from intertie.sdk.calls.prefetch import _calls
from serverlib.rpc.fields import MAX_FIELDS
from serverlib.rpc.layers.validation import MAX_ENTRIES

_FIELDS_PER_MEMBER = 3


@pytest.mark.parametrize("files", [0, 1, 7, MAX_MEMBER_FILES])
def test_the_calls_for_a_large_array_are_within_the_limits_of_servers(files: int) -> None:
    digests = ("ab" * 32,) * files
    reads = [MemberRead(index=index, run=1, files=digests) for index in range(50_000)]
    calls = list(_calls(reads))
    assert [read for call in calls for read in call] == reads
    for call in calls:
        assert len(call) <= MAX_ENTRIES
        assert len(call) * (_FIELDS_PER_MEMBER + files) < MAX_FIELDS
