"""A changed idle timeout reaches the node, whatever was lost on the way."""

from intertie.model.agent_session import StartRun
from intertie.model.workspaces import SetIdleTimeout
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
