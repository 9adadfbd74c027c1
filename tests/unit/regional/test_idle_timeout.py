"""A changed idle timeout reaches the node, whatever was lost on the way."""

import pytest

from intertie.base.values import changed
from intertie.model.run_update import RunUpdate
from intertie.model.spec import WorkspaceSpec
from intertie.model.workspaces import SetIdleTimeout
from serverlib.model.agent_session import StartRun
from serverlib.model.evidence import Evidence
from tests.support.regional import move_spec, new_region, sent


def test_it_is_repeated_after_a_restart_and_when_the_run_starts() -> None:
    region = new_region()
    region.connect_federation()
    region.attach()
    task, effects = region.assign(move_spec())
    (start,) = sent(effects, StartRun)
    region.detach()
    message = SetIdleTimeout(task, start.token, 0)
    region.from_federation(message)
    region.restart()

    assert message in sent(region.attach(runs=[start]), SetIdleTimeout)
    assert message in sent(region.report_running("n1", start), SetIdleTimeout)


@pytest.mark.parametrize(("changed_ms", "text"), [(None, "30m"), (7_200_000, "2h")])
def test_an_idle_stop_gives_the_duration(changed_ms: int | None, text: str) -> None:
    region = new_region()
    region.connect_federation()
    region.attach()
    spec = changed(move_spec(), workspace=WorkspaceSpec(idle_timeout=1_800_000))
    task, effects = region.assign(spec)
    (start,) = sent(effects, StartRun)
    if changed_ms:
        region.from_federation(SetIdleTimeout(task, start.token, changed_ms))
    effects = region.report_ended("n1", start, evidence={Evidence.IDLE: "it was idle"})
    assert f"it was idle for {text}" in sent(effects, RunUpdate)[-1].message
