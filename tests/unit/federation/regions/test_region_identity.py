"""A region cannot change its jurisdiction or share its name with a project."""

from federation.domain.membership.registry import RegionRecord
from federation.domain.rows import REGION
from intertie.errors import IntertieError, Reason
from serverlib.runtime.effects import Fail, Reply, Write
from tests.support.federation import CoreHarness, all_of, one


def rejection_of(effects: list[object]) -> IntertieError:
    assert not all_of(effects, Write)
    rejection: IntertieError = one(effects, Fail).error
    return rejection


def test_changed_jurisdiction_is_rejected(
    harness: CoreHarness,
) -> None:
    harness.connect(jurisdiction="DE/DE-HE/fra1")
    harness.disconnect()
    rejection = rejection_of(harness.open_session("eu", jurisdiction="US/US-VA/iad1"))
    assert rejection.reason is Reason.PERMISSION_DENIED
    assert "US/US-VA/iad1" in rejection.message
    assert "DE/DE-HE/fra1" in rejection.message
    assert "DE/DE-HE/fra1" in rejection.remedy
    assert harness.row(REGION, "eu", RegionRecord).jurisdiction == "DE/DE-HE/fra1"


def test_jurisdiction_survives_restart(harness: CoreHarness) -> None:
    harness.connect(jurisdiction="DE/DE-HE/fra1")
    harness.restart()
    assert rejection_of(harness.open_session("eu", jurisdiction="DE/DE-HE/fra2"))
    assert all_of(harness.connect(jurisdiction="DE/DE-HE/fra1"), Reply)


def test_rejected_hello_keeps_existing_session(harness: CoreHarness) -> None:
    harness.connect()
    rejection_of(harness.open_session("eu", jurisdiction="US"))
    assert harness.core.fleet.members["eu"].hello.jurisdiction == "DE/DE-HE/fra1"


def test_project_named_like_region_cannot_submit(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.restart()
    rejection = rejection_of(harness.create(project="eu"))
    assert rejection.reason is Reason.PERMISSION_DENIED
    assert rejection.metadata == {"project": "eu", "region": "eu"}
    assert all_of(harness.create(project="demo"), Reply)


def test_region_named_like_project_cannot_connect(harness: CoreHarness) -> None:
    task = harness.submit(project="eu")
    harness.cancel(task, project="eu")
    harness.restart()
    rejection = rejection_of(harness.open_session("eu"))
    assert rejection.reason is Reason.PERMISSION_DENIED
    assert rejection.remedy == "Join under another region id."
    assert all_of(harness.connect("us"), Reply)


def test_project_is_stored_once(harness: CoreHarness) -> None:
    writes = all_of(harness.create(), Write)
    assert [w.kind for w in writes].count("project") == 1
    harness.restart()
    assert "project" not in [w.kind for w in all_of(harness.create(), Write)]
