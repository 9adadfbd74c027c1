"""A person adds a computer and a node is replaced, and neither displaces a working key."""

import re

from intertie.identity.join_string import parse_join_string
from intertie.identity.load import IdentityDirectory
from tests.support.joining_harness import JoinHarness, expire


def invite(harness: JoinHarness, name: str, config: str) -> str:
    return str(harness.json("project", "member", "invite", name, config=config)["token"])


def test_only_a_person_or_an_administrator_adds_a_computer(harness: JoinHarness) -> None:
    laptop = harness.join_user("ann")
    harness.join(harness.token("manager", "--project", "demo", "--name", "max"), config="max.toml")
    command = ("project", "member", "invite", "ann")
    refused = harness.cli(*command, config="max.toml", expect=7).output
    (remedy,) = re.findall("runs: intertie (.*demo)", refused)
    harness.join(harness.json(*remedy.split(), config="ann.toml")["token"], config="desktop.toml")
    harness.join(harness.json(*remedy.split())["token"], config="third.toml")
    expire(laptop, harness.path / "ca")
    for config in ("ann.toml", "desktop.toml", "third.toml"):
        assert harness.json("auth", "whoami", config=config)["subject"].endswith("/demo/ann")
    harness.cli(*command, "--manager", config="ann.toml", expect=6)
    harness.cli("project", "member", "invite", "max", config="ann.toml", expect=6)


def test_an_invitation_is_revoked_by_itself_or_with_its_creator(harness: JoinHarness) -> None:
    harness.join_user("ann")
    tokens = [invite(harness, "ann", "ann.toml") for _ in range(2)]
    listed = harness.json("auth", "credential", "list", config="ann.toml")["credentials"]
    assert [each["state"] for each in listed] == ["active", "invited", "invited"]
    revoked = (parse_join_string(tokens[0]).credential_id, listed[0]["name"])
    for credential, token in zip(revoked, tokens, strict=True):
        harness.join(token, "--check")
        harness.cli("auth", "credential", "revoke", credential, "--reason", "stolen")
        assert "was revoked" in harness.join(token, expect=6).output


def test_a_withdrawal_ends_every_key_that_descends_from_the_invitation(
    harness: JoinHarness,
) -> None:
    stolen = harness.token("manager", "--project", "demo", "--name", "max")
    harness.join(stolen, config="thief.toml")
    harness.join(invite(harness, "max", "thief.toml"), config="second.toml")
    harness.join(invite(harness, "eve", "second.toml"), config="third.toml")
    unused = invite(harness, "eve", "third.toml")
    create = ("auth", "credential", "create", "bot", "--role", "project/demo")
    harness.cli(*create, config="second.toml")
    harness.join_user("ann")
    harness.cli("auth", "logout", config="thief.toml")  # This must not cut the chain.
    harness.cli("auth", "whoami", config="second.toml")

    credential = parse_join_string(stolen).credential_id
    output = harness.cli("auth", "credential", "revoke", credential, "--reason", "leaked").output
    assert re.findall(r"also revoked .*/(\w+)", output) == ["bot", "eve", "max"]
    for config in ("second.toml", "third.toml"):
        harness.cli("auth", "whoami", config=config, expect=6)
    harness.join(unused, expect=6)
    listed = harness.json("auth", "credential", "list")["credentials"]
    working = [each["subject"] for each in listed if each["state"] != "revoked"]
    assert working == ["spiffe://intertie.example/project/demo/ann"]


def test_a_person_keeps_the_computer_from_which_they_revoke_the_first(harness: JoinHarness) -> None:
    harness.join_user("ann")
    for config in ("desktop.toml", "thief.toml"):
        harness.join(invite(harness, "ann", "ann.toml"), config=config)
    first = harness.json("auth", "credential", "list", config="ann.toml")["credentials"][0]["name"]
    harness.cli("auth", "credential", "revoke", first, "--reason", "lost", config="desktop.toml")
    harness.cli("auth", "whoami", config="desktop.toml")
    harness.cli("auth", "whoami", config="thief.toml", expect=6)


def test_one_removal_gives_a_nodes_name_to_one_new_key(harness: JoinHarness) -> None:
    region = harness.start_region_with_node()
    token = harness.token("node", "--max-uses", "9", config="eu.toml")
    refused = harness.join_node(token, harness.path / "new", region, "n1", expect=7).output
    (name,) = re.findall(r"--node (\S+)", refused)
    harness.join_node(token, harness.path / "other", region, name)
    (remedy,) = re.findall("intertie (pool .*--yes)", refused)
    harness.cli(*remedy.split(), config="eu.toml")
    harness.join_node(token, harness.path / "new", region, "n1")
    old = IdentityDirectory(harness.path / "n1" / "identity", "intertie.example")
    assert region.bans.serials == {old.current.identity.serial}
    harness.join_node(token, harness.path / "thief", region, "n1", expect=7)
