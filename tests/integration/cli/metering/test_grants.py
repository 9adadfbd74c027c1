"""Pulling grants and checking their signatures and caps offline."""

import json
from pathlib import Path
from typing import Any

import pytest

from intertie.sdk.metering.grant_files import GrantFiles
from tests.support.cli_harness import CliHarness
from tests.support.fakes.region_client import FakeRun

CAP_IS_PASSED = 3_600_000


@pytest.fixture(scope="module")
def capped_run(harness: CliHarness) -> FakeRun:
    return harness.wait_for_run(harness.submit("capped"))


@pytest.fixture(scope="module")
def metered(harness: CliHarness, capped_run: FakeRun) -> CliHarness:
    """A federation in which one task has used 900 core milliseconds."""
    for interval in (1, 2, 3):
        harness.log.usage(capped_run, quantity=300, interval=interval)
    harness.publish()
    return harness


def pull(harness: CliHarness, directory: Path, identity: str = "billing/acme") -> dict[str, Any]:
    matches: dict[str, Any] = harness.json(
        "bill", "metering", "pull", str(directory), identity=identity
    )
    return matches


def verify(harness: CliHarness, directory: Path, *options: str) -> tuple[int, dict[str, Any]]:
    policy = str(directory / "trust.policy")
    result = harness.cli(
        "bill", "verify", "--trust", policy, str(directory), "-o", "json", *options
    )
    return result.exit_code, json.loads(result.stdout)


def reasons(output: dict[str, Any]) -> list[str]:
    return [finding["reason"] for log in output["logs"] for finding in log["findings"]]


def test_pull_fetches_grants_and_verify_checks_caps_by_default(
    metered: CliHarness, capped_run: FakeRun, tmp_path: Path
) -> None:
    assert pull(metered, tmp_path)["grants"] == 1
    assert capped_run.grant_sha256 in GrantFiles(tmp_path)
    code, output = verify(metered, tmp_path)
    assert (code, output["grants_checked"]) == (0, 1)
    text = metered.ok("bill", "verify", "--trust", str(tmp_path / "trust.policy"), str(tmp_path))
    assert "checked: 1 grants" in text


def test_second_pull_fetches_no_grants(metered: CliHarness, tmp_path: Path) -> None:
    pull(metered, tmp_path)
    assert pull(metered, tmp_path)["grants"] == 0


def test_pull_recovers_grants_after_interrupted_pull(metered: CliHarness, tmp_path: Path) -> None:
    pull(metered, tmp_path)
    for saved in (tmp_path / "grants").iterdir():
        saved.unlink()
    assert "no_grant" in reasons(verify(metered, tmp_path)[1])
    (tmp_path / metered.log.origin / "granted").unlink()
    assert pull(metered, tmp_path)["grants"] == 1
    assert verify(metered, tmp_path)[0] == 0


def test_pull_retries_grant_that_federation_lacked(
    metered: CliHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def none(*_: object) -> list[object]:
        return []

    with monkeypatch.context() as restored:
        restored.setattr("intertie.sdk.metering.client.MeteringClient.grants", none)
        assert pull(metered, tmp_path)["grants"] == 0
    assert pull(metered, tmp_path)["grants"] == 1


def test_project_and_operator_get_only_their_own_grants(
    metered: CliHarness, tmp_path: Path
) -> None:
    assert pull(metered, tmp_path / "own", "project/demo/ann")["grants"] == 1
    assert verify(metered, tmp_path / "own")[1]["grants_checked"] == 1
    assert pull(metered, tmp_path / "other", "project/other/bob")["grants"] == 0
    assert verify(metered, tmp_path / "other")[0] == 0
    region = tmp_path / "region"
    metered.ok("bill", "metering", "pull", str(region), identity="eu:operator/joe")
    code, output = verify(metered, region)
    assert (code, output["grants_checked"]) == (0, 1)


def test_verify_rejects_grant_without_observation(metered: CliHarness, tmp_path: Path) -> None:
    pull(metered, tmp_path)
    (saved,) = (tmp_path / "grants").glob("*.jsonl")
    header, grant = saved.read_text().splitlines(keepends=True)
    changed = json.dumps(json.loads(grant) | {"observation": ""})
    saved.write_text(header + changed.ljust(len(grant)))
    policy = str(tmp_path / "trust.policy")
    result = metered.cli("bill", "verify", "--trust", policy, str(tmp_path))
    assert result.exit_code != 0
    assert saved.name in result.stderr


def test_verify_rejects_grants_signed_by_another_key(metered: CliHarness, tmp_path: Path) -> None:
    pull(metered, tmp_path)
    keys = tmp_path / "others"
    keys.write_text(f"# somebody\ngrant-key {'ab' * 32}\n")
    policy = str(tmp_path / "trust.policy")
    arguments = (
        "bill",
        "verify",
        "--trust",
        policy,
        str(tmp_path),
        "--grant-keys",
        str(keys),
    )
    result = metered.cli(*arguments)
    assert result.exit_code == 4
    assert "no valid signature" in result.stderr
    keys.write_text("grant-key zz\n")
    assert metered.cli(*arguments).exit_code == 2
    keys.write_text("# nothing\n")
    assert metered.cli(*arguments).exit_code == 2


def test_trust_prints_grant_keys_with_fingerprints(metered: CliHarness) -> None:
    text = metered.ok("bill", "metering", "trust", "--grant-keys", identity="billing/acme")
    assert "SHA256:" in text
    assert text.splitlines()[-1].startswith("grant-key ")


def test_verify_reports_usage_over_cap_or_without_grant(
    metered: CliHarness, capped_run: FakeRun, tmp_path: Path
) -> None:
    metered.log.usage(capped_run, quantity=CAP_IS_PASSED, interval=4)
    metered.log.usage(capped_run, quantity=60_000, interval=5, grant_sha256="a" * 64)
    metered.publish()
    assert pull(metered, tmp_path)["grants"] == 1
    code, output = verify(metered, tmp_path)
    assert code == 1
    assert sorted(reasons(output)) == ["no_grant", "over_grant"]
