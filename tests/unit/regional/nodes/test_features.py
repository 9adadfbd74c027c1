"""A region with agents of two versions."""

from intertie.base.values import changed
from intertie.formats.specfile import spec_from_dict
from intertie.model.features import declared_features
from serverlib.model.agent_session import StartRun
from tests.support.features import as_new_features
from tests.support.regional import CAPABILITY, new_region, sent

PLAIN = spec_from_dict({"run": {"command": ["true"]}})


def test_a_run_starts_only_on_an_agent_that_has_its_features() -> None:
    with as_new_features("RunSpec.cwd"):
        region = new_region()
        region.connect_federation()
        region.attach("old", capability=changed(CAPABILITY, features=()))
        _, out = region.assign(PLAIN)
        assert sent(out, StartRun, "old")
        newer = changed(CAPABILITY, features=(*declared_features(), "of.a.later.version"))
        region.attach("new", capability=newer, machine="m2")
        for _ in range(2):
            _, out = region.assign(changed(PLAIN, run=changed(PLAIN.run, cwd="a")))
            assert sent(out, StartRun, "new")
        assert {each.features for each in region.core.pool.classes()} == {(), declared_features()}


def test_a_run_gets_the_git_commit_of_its_assignment() -> None:
    region = new_region()
    region.connect_federation()
    region.attach()
    _, out = region.assign(PLAIN, git_commit="a" * 40)
    (start,) = sent(out, StartRun, "n1")
    assert start.execution.env["TASK_GIT_COMMIT"] == "a" * 40
