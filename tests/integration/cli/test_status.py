"""`intertie status`: what is well and what is not, of a federation with one region."""

from typing import Any

from tests.support.cli_harness import Place
from tests.support.waiting import eventually_sync


async def _detach(place: Place) -> None:
    place.living.cancel()
    await place.region.detach()


def conditions(place: Place) -> dict[tuple[str, str], dict[str, Any]]:
    found = place.json("status")["conditions"]
    return {(c["subject"], c["name"]): c for c in found}


def test_a_status_tells_each_condition_of_the_replica_and_its_region(place: Place) -> None:
    found = conditions(place)
    assert found["r1", "store"]["passed"]
    assert found["r1", "certificate"]["passed"]
    assert found["r1", "guard"]["have"] == "open"
    assert found["regions/eu", "session"]["have"].startswith("REACHABLE")
    assert found["regions/eu", "certificate"]["passed"]
    assert found["regions/eu", "clock"]["passed"]
    assert ("r1", "etcd") not in found, "there is none here"


def test_what_does_not_hold_comes_first_with_the_page_that_says_what_to_do(place: Place) -> None:
    told = place.ok("status").splitlines()
    assert told[0].startswith("federation r1: ")
    assert told[3].split()[:3] == ["r1", "backup", "no"]
    assert "what to do: docs/operations.md, Backup" in told
    assert place.cli("status", "--check").exit_code == 1
    assert "r1 backup" in place.ok("status", "-o", "name").splitlines()


def test_a_backup_makes_the_status_well_again(place: Place, tmp_path: Any) -> None:
    place.ok("backup", "save", str(tmp_path / "b.tar"), "--state", str(place.path / "state"))
    assert conditions(place)["r1", "backup"]["passed"]


def test_a_region_that_is_unreachable_does_not_hold(place: Place) -> None:
    place.background.run(_detach(place))
    try:
        eventually_sync(lambda: not conditions(place)["regions/eu", "session"].get("passed"))
        assert "A region is unreachable" in place.ok("status")
    finally:
        place.attach()
