"""The federation decides whether nodes with simulated devices get tasks."""

import pytest

from intertie.base.values import changed
from regional.domain.events import FederationConnected
from serverlib.rules.capability.simulated import simulated_devices
from tests.support.regional import CAPABILITY, Region


@pytest.mark.parametrize("is_refused", [True, False])
def test_the_decision_covers_earlier_and_later_nodes(region: Region, is_refused: bool) -> None:
    simulated = changed(CAPABILITY, devices=simulated_devices("H100:1"))
    region.attach("early", capability=simulated)
    region.handle(
        FederationConnected(session_id=9, replica="fed-1", refuses_simulated_devices=is_refused)
    )
    region.attach("late", capability=simulated)
    region.attach("real")
    usable = set(region.core.pool.available().nodes)
    assert usable == ({"real"} if is_refused else {"early", "late", "real"})
    assert ("allow_simulated_devices" in region.core.monitor.next_action("late")[0]) is is_refused
