"""Which runs get a Unix account, and which mappings and volumes a region accepts."""

from typing import Any

import pytest
from pydantic import ValidationError

from intertie.base.values import changed
from intertie.model.spec import DataItem, TaskSpec
from intertie.model.unix_accounts import RegionVolume, volume_path_error
from regional.config import Config
from regional.domain.accounts import account_of
from regional.domain.settings import Site
from tests.support.regional import Region

SITE = Site(
    region="eu",
    jurisdiction="DE",
    incarnation="1",
    volumes=(RegionVolume(name="home", path="/home", projects=("*",)),),
    accounts={"vision": {"ann": "asmith"}, "vision.east": {"ann": "asmith"}},
)


@pytest.mark.parametrize(
    ("volume", "project", "changes", "account"),
    [
        ("home", "vision", {}, "asmith"),
        ("home", "vision", {"cache_scope": "/first/eu"}, "asmith"),
        ("home", "vision", {"cache_scope": "/first/eu,us"}, ""),
        ("home", "vision", {"at_home": False}, ""),
        ("home", "vision", {"user": "robot"}, ""),
        ("home", "speech", {}, ""),
        ("home", "vision.east", {}, ""),
        ("of-a-node", "vision", {}, ""),
    ],
)
def test_only_a_mapped_member_at_home_with_a_volume_has_an_account(
    connected: Region,
    spec: TaskSpec,
    volume: str,
    project: str,
    changes: dict[str, Any],
    account: str,
) -> None:
    task, _ = connected.assign(spec)
    run = connected.run(task)
    spec = changed(spec, data=(DataItem(name="d", uri=f"volume:{volume}"),))
    request = changed(run.request, **{"spec": spec, "at_home": True, "user": "ann", **changes})

    assert account_of(changed(run, request=request, project=project), SITE) == account


def _config(accounts: dict[str, dict[str, str]]) -> Config:
    fields: dict[str, Any] = {
        "region": "eu",
        "jurisdiction": "DE",
        "trust_domain": "example.org",
        "state_dir": "/var/lib/intertie",
        "identity_dir": "/var/lib/intertie/identity",
        "volumes": {"home": {"path": "/home", "projects": ["vision", "speech"]}},
    }
    return Config(**fields, accounts=accounts)


def test_one_person_may_have_the_same_account_in_two_projects() -> None:
    assert _config({"vision": {"ann": "asmith"}, "speech": {"ann": "asmith"}}).accounts


@pytest.mark.parametrize(
    ("accounts", "problem"),
    [
        ({"vision": {"ann": "lab", "bob": "lab"}}, r"vision\.ann and vision\.bob both have"),
        ({"vision": {"ann": "lab"}, "speech": {"bob": "lab"}}, "both have the account lab"),
        ({"vision.east": {"ann": "ann"}}, "not a project of this federation"),
        ({"vision": {"ann": "a:b"}}, "not an account's name"),
        ({"visoin": {"ann": "ann"}}, "no volume lists this project"),
    ],
)
def test_bad_mappings_are_refused(accounts: dict[str, dict[str, str]], problem: str) -> None:
    with pytest.raises(ValidationError, match=problem):
        _config(accounts)


@pytest.mark.parametrize(
    "path",
    ["/", "home", "//home", "/home/", "/home/../etc", "/run/user", "/var", "/intertie/a", "/usr"],
)
def test_a_volume_cannot_cover_the_paths_of_the_system(path: str) -> None:
    assert volume_path_error(path)
    assert not volume_path_error("/var/data")
