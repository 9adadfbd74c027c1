"""Who let whom in is in the audit logs of both sides, and neither can rewrite its own unseen."""

import json
from pathlib import Path
from typing import Any

from intertie.audit.chain import GENESIS, link
from intertie.audit.entry import AUDIT
from tests.support.joining_harness import Place
from tests.support.waiting import eventually_sync

ROOT = "spiffe://intertie.example/admin/root"


def _acts(place: Place, *arguments: str, config: str = "admin.toml") -> list[tuple[str, str, str]]:
    found = place.json("audit", "list", "--kind", "act", *arguments, config=config)["entries"]
    return [
        (act["act"].partition("/")[2], act.get("actor", ""), act.get("outcome", ""))
        for act in found
    ]


def _join(place: Place, directory: Path) -> Any:
    place.join_region(place.token("region", "--region", "eu", "--pre-approved"), directory)
    region = place.serve_region(directory)
    place.use_region_address("eu", region)
    return region


def test_joining_is_recorded_with_actors_reasons_and_without_secrets(
    place: Place, tmp_path: Path
) -> None:
    token = place.token("region", "--region", "eu")
    place.join_region(token, tmp_path / "eu", "--no-wait")
    place.cli("region", "approve", "eu", "--reason", "they signed")
    secret = token.split(".")[2]
    place.join_region(token.replace(secret, "A" * len(secret)), tmp_path / "other", expect=6)
    wanted = [
        ("CreateJoinToken", ROOT, "OK"),
        ("RequestJoin", "anonymous", "OK"),
        ("ApproveJoinRequest", ROOT, "OK"),
    ]
    eventually_sync(lambda: _acts(place) == wanted, what="three acts")
    (approved,) = place.json("audit", "list", "--act", "Approve")["entries"]
    assert approved["reason"] == "they signed"
    place.cli("audit", "export", str(tmp_path / "logs"))
    assert secret not in (tmp_path / "logs").read_text()


def test_a_region_s_operator_sees_and_verifies_the_region_s_own_log(
    place: Place, tmp_path: Path
) -> None:
    _join(place, tmp_path / "eu")
    place.token("node", config="eu.toml")
    wanted = [("CreateNodeToken", "spiffe://eu.intertie.example/operator/owner", "OK")]
    eventually_sync(lambda: _acts(place, "--region", config="eu.toml") == wanted, what="it")
    place.cli("identity", "revoke", "spiffe://eu.intertie.example/node/n9", "--reason", "stolen")
    wanted.append(("Banned", "federation", "OK"))
    eventually_sync(lambda: _acts(place, "--region", config="eu.toml") == wanted, what="a ban")
    assert "OK: every log" in place.cli("audit", "verify", "--region", config="eu.toml").stdout


def test_a_log_written_anew_is_found_by_what_the_other_side_was_told(
    place: Place, tmp_path: Path
) -> None:
    _join(place, tmp_path / "eu")
    place.token("node", config="eu.toml")
    (act,) = place.json("audit", "list", "--region", config="eu.toml")["entries"]
    eventually_sync(lambda: _told(place) >= int(act["seq"]), what="a head that covers it")
    ours, theirs = tmp_path / "eu.log", tmp_path / "federation.log"
    place.cli("audit", "export", "--region", str(ours), config="eu.toml")
    place.cli("audit", "export", str(theirs))
    against = ("--against", str(theirs))
    assert "OK: every log" in place.cli("audit", "verify", str(ours), *against).stdout
    _write_anew(ours)
    assert "OK: every log" in place.cli("audit", "verify", str(ours)).stdout
    found = place.cli("audit", "verify", str(ours), *against, expect=1).stdout
    assert "the log was rewritten" in found


def _told(place: Place) -> int:
    """How far the region's log was when the federation was last told."""
    told = place.json("audit", "list", "--kind", "told", "--subject", "regions/eu")["entries"]
    return max([int(head["seq"]) for entry in told for head in entry["heads"]], default=0)


def _write_anew(export: Path) -> None:
    """What somebody does who may write the database and knows how logs are chained."""
    header, *entries = [json.loads(line) for line in export.read_text().splitlines()]
    before = GENESIS
    for entry in entries:
        if entry["shard"] == AUDIT:
            entry["body"] = entry["body"].replace("operator/owner", "operator/nobody")
            where = (AUDIT, entry["seq"], entry["key"], entry["scope"])
            before = link(before, *where, entry["body"].encode())
            entry["link"] = before.hex()
    header["heads"][0][2] = before.hex()
    export.write_text("".join(json.dumps(each) + "\n" for each in (header, *entries)))
