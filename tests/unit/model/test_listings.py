"""The holder of a copy cannot change the list of a run's outputs."""

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.federation_session import RunUpdate
from intertie.model.listings import check_listing, listing_digest, recorded_digest
from intertie.model.states import RunState
from intertie.model.task import FIRST_EPOCH, StoredFile
from intertie.model.token import Token

COPIED = StoredFile(path="model", sha256="a" * 64, size=7)
WRITTEN = changed(COPIED, chunk_list="c" * 64)
REDACTED = StoredFile(path="", sha256=listing_digest([WRITTEN], "salt"), size=7)


@pytest.mark.parametrize("recorded", [WRITTEN, REDACTED])
def test_only_the_list_that_the_run_wrote_is_accepted(recorded: StoredFile) -> None:
    token = Token(FIRST_EPOCH, 1)
    report = RunUpdate(task="t", token=token, revision=1, state=RunState.ENDED, proof_salt="salt")
    digest = recorded_digest([recorded])
    check_listing(changed(report, outputs=(COPIED,)), digest, "east")
    for outputs in [(), (changed(COPIED, sha256="b" * 64),), (changed(COPIED, mode=0o755),)]:
        with pytest.raises(IntertieError, match="The copy in east"):
            check_listing(changed(report, outputs=outputs), digest, "east")
