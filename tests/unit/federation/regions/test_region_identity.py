"""What a region is cannot change under its name, and no project has its name."""

from federation.domain.rows import REGION
from intertie.errors import IntertieError, Reason
from intertie.runtime.effects import Fail, Reply, Write
from tests.support.federation import CoreHarness, all_of, one


def refusal_of(effects: list[object]) -> IntertieError:
    assert not all_of(effects, Write)
    refused: IntertieError = one(effects, Fail).error
    return refused


def test_a_region_that_says_it_is_elsewhere_is_refused_with_both_places(
    harness: CoreHarness,
) -> None:
    harness.connect(jurisdiction="DE/DE-HE/fra1")
    harness.disconnect()
    refused = refusal_of(harness.open_session("eu", jurisdiction="US/US-VA/iad1"))
    assert refused.reason is Reason.PERMISSION_DENIED
    assert "US/US-VA/iad1" in refused.message
    assert "DE/DE-HE/fra1" in refused.message
    assert "DE/DE-HE/fra1" in refused.remedy
    assert harness.rows[REGION, "eu"].jurisdiction == "DE/DE-HE/fra1"


def test_where_a_region_is_outlives_a_restart(harness: CoreHarness) -> None:
    harness.connect(jurisdiction="DE/DE-HE/fra1")
    harness.restart()
    assert refusal_of(harness.open_session("eu", jurisdiction="DE/DE-HE/fra2"))
    assert all_of(harness.connect(jurisdiction="DE/DE-HE/fra1"), Reply)


def test_a_region_that_is_refused_keeps_its_earlier_link(harness: CoreHarness) -> None:
    harness.connect()
    refusal_of(harness.open_session("eu", jurisdiction="US"))
    assert harness.core.fleet.members["eu"].hello.jurisdiction == "DE/DE-HE/fra1"


def test_a_project_with_the_name_of_a_region_may_not_submit(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.restart()
    refused = refusal_of(harness.create(project="eu"))
    assert refused.reason is Reason.PERMISSION_DENIED
    assert refused.metadata == {"project": "eu", "region": "eu"}
    assert all_of(harness.create(project="demo"), Reply)


def test_a_region_with_the_name_of_a_project_may_not_attach(harness: CoreHarness) -> None:
    task = harness.submit(project="eu")
    harness.cancel(task, project="eu")
    harness.restart()
    refused = refusal_of(harness.open_session("eu"))
    assert refused.reason is Reason.PERMISSION_DENIED
    assert refused.remedy == "Join under another region id."
    assert all_of(harness.connect("us"), Reply)


def test_a_project_is_written_down_once(harness: CoreHarness) -> None:
    writes = all_of(harness.create(), Write)
    assert [w.kind for w in writes].count("project") == 1
    harness.restart()
    assert "project" not in [w.kind for w in all_of(harness.create(), Write)]
