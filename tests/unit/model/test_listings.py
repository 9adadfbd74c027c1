"""The holder of a copy cannot change the list of a run's outputs."""

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.listings import check_listing, listing_digest, summarize
from intertie.model.run_update import RunUpdate
from intertie.model.states import RunState
from intertie.model.task import FIRST_EPOCH, OutputTree
from intertie.model.token import Token

WRITTEN = OutputTree(sha256="a" * 64, size=7)
(REDACTED,) = summarize([WRITTEN], "salt")


@pytest.mark.parametrize("recorded", [WRITTEN, REDACTED])
def test_only_the_list_that_the_run_wrote_is_accepted(recorded: OutputTree) -> None:
    token = Token(FIRST_EPOCH, 1)
    report = RunUpdate(task="t", token=token, revision=1, state=RunState.ENDED, proof_salt="salt")
    digest = listing_digest([recorded])
    check_listing(changed(report, outputs=(WRITTEN,)), digest, "east")
    for outputs in [
        (),
        (changed(WRITTEN, sha256="b" * 64),),
        (changed(WRITTEN, rank=1),),
        (REDACTED,),
    ]:
        with pytest.raises(IntertieError, match="The copy in east"):
            check_listing(changed(report, outputs=outputs), digest, "east")
