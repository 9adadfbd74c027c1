"""What a node does when its proxy or a source is down, or the password is not safe."""

import pytest

from edge_agent.sandbox.runtime import Sandbox
from edge_agent.site_network import monitor
from intertie.errors import IntertieError, Reason, error
from intertie.model.pool import NO_TASKS
from intertie.model.site_network import PACKAGES, SiteNetwork
from intertie.model.spec import DataItem
from serverlib.model.evidence import Evidence
from tests.support.edge_agent_harness import CAPABILITY, Site
from tests.support.waiting import eventually

CLOSED = "127.0.0.1:9"


@pytest.mark.heavy
async def test_only_a_command_that_used_the_proxy_blames_it(site: Site) -> None:
    agent = site.agent()
    agent.settings["sandbox.network"] = "host"  # So that probes resolve no public name.
    agent.settings["network.proxy"] = f"http://{CLOSED}"
    await agent.up()
    await _wait_for_problem(site, "source proxy")
    for argv, is_outage in {("curl", "https://198.51.100.7"): True, ("false",): False}.items():
        command = site.command(*argv)
        site.region.send("n1", command)
        assert (Evidence.SITE_NETWORK in (await site.region.ended(command)).evidence) == is_outage


@pytest.mark.heavy
async def test_a_wrong_url_is_not_blamed_on_the_source_of_another_step(site: Site) -> None:
    agent = site.agent()
    agent.settings["network.mirrors.packages"] = f"http://{CLOSED}"
    await agent.up()
    await _wait_for_problem(site, "source packages")
    wrong = DataItem(name="x", uri="https://127.0.0.1:1/x")
    command = site.command("pip", "install", "x", data=(wrong,))
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert not end.started_ms
    assert Evidence.SITE_NETWORK not in end.evidence


async def _wait_for_problem(site: Site, name: str) -> None:
    await eventually(lambda: any(name in h.capability.problems for h in site.region.hellos))
    await site.region.attached("n1")


def _monitor_without_isolation(site: Site) -> monitor.SiteMonitor:
    agent = site.agent()
    agent.settings |= {"uid_base": 0, "sandbox.env.PIP_INDEX_URL": f"http://{CLOSED}"}
    settings = agent.load()
    sandbox = Sandbox(settings.sandbox, agent.state, None)
    sandbox.unavailable = "it is off"
    return monitor.SiteMonitor(settings, sandbox, lambda: None)


async def test_a_node_that_cannot_hide_the_password_takes_no_tasks(site: Site) -> None:
    node = _monitor_without_isolation(site)
    with pytest.raises(IntertieError, match="could read the proxy's password"):
        await node.inherit(SiteNetwork(proxy=f"http://me:s3cret@{CLOSED}"))
    assert NO_TASKS in node.advertise(CAPABILITY).problems
    await node.inherit(SiteNetwork(proxy=f"http://{CLOSED}"))
    assert node.advertise(CAPABILITY) == CAPABILITY
    await node.stop()


async def test_a_site_without_a_table_does_not_turn_tasks_away_forever(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(monitor, "UNCONFIGURED_TTL_S", 0)
    node = _monitor_without_isolation(site)
    assert await node.explain_staging({PACKAGES}, error(Reason.UNREACHABLE, "No answer."))
    assert node.advertise(CAPABILITY) != CAPABILITY
    await node.start()
    await eventually(lambda: node.advertise(CAPABILITY) == CAPABILITY)
    await node.stop()
