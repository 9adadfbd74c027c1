"""What a region reports is shown to everyone, so its size is limited."""

import pytest

from federation.server.region.validation import check_hello, check_message
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.run_update import RunUpdate
from intertie.model.states import RunState
from intertie.model.token import Epoch, Token
from intertie.model.validate.limits import MAX_GANG
from tests.unit.federation.regions.test_latency_tracker import HELLO, PEER


def test_a_long_software_version_is_rejected() -> None:
    with pytest.raises(IntertieError, match=r"hello\.software"):
        check_hello(changed(HELLO, software="x" * 1_000), PEER, "intertie.example")


def test_a_run_has_no_more_nodes_than_a_gang() -> None:
    update = RunUpdate(
        task="projects/demo/tasks/03-01890000-0000-7000-8000-000000000001",
        token=Token(epoch=Epoch(generation=1, n=1), sub=0),
        revision=1,
        state=RunState.RUNNING,
        nodes=("n",) * MAX_GANG,
    )
    check_message(update, HELLO)
    with pytest.raises(IntertieError, match=r"run_update\.nodes"):
        check_message(changed(update, nodes=(*update.nodes, "n")), HELLO)
