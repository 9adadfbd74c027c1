"""A pull stores grants in batches, and still reads those in files of their own."""

import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import cast

import pytest

from intertie.billing.metering.grant import SignedGrant, sign_grants
from intertie.billing.metering.succession import Successions
from intertie.errors import IntertieError, Reason
from intertie.sdk.metering import grants
from intertie.sdk.metering.client import MeteringClient
from intertie.sdk.metering.directory import GRANTED, GRANTS, list_logs
from tests.support.month import Month

MONTH = Month(tasks=30, minutes=1, regions=("eu",))


class Federation:
    """Returns the grants of `MONTH`. It fails after `max_calls`."""

    def __init__(self, *, ended: bool = True, max_calls: int = 100) -> None:
        self.requested: list[str] = []
        self._ended = ended
        self._calls_left = max_calls

    async def grants(self, digests: Sequence[str]) -> list[tuple[SignedGrant, bytes]]:
        self._calls_left -= 1
        if self._calls_left < 0:
            raise ConnectionError
        self.requested += digests
        found = [replace(MONTH.observations[digest], ended=self._ended) for digest in digests]
        signed = sign_grants([each.grant.encode() for each in found], MONTH.signer)
        return list(zip(signed, (each.sign(MONTH.signer) for each in found), strict=True))

    async def pull(self, directory: Path) -> int:
        client = cast("MeteringClient", self)
        return await grants.fetch_grants(client, directory, list_logs(directory))


@pytest.fixture
def with_single_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    async def no_successions(*_: object) -> Successions:
        return Successions()

    monkeypatch.setattr(grants, "update_successions", no_successions)
    monkeypatch.setattr(grants, "MAX_GRANTS", 10)
    MONTH.write_pulled(tmp_path)
    return tmp_path


@pytest.fixture
def without_grants(with_single_files: Path) -> Path:
    for path in (with_single_files / GRANTS).iterdir():
        path.unlink()
    return with_single_files


def has_all_grants(directory: Path) -> bool:
    return grants.load_grants(directory, [MONTH.signer.key]) == MONTH.observations


async def test_a_pull_syncs_for_each_batch_and_not_for_each_grant(
    without_grants: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[int] = []
    monkeypatch.setattr(os, "fsync", synced.append)
    assert await Federation().pull(without_grants) == 30
    assert len(synced) == 3 * 2 + 1, "each batch with its directory, and the position"
    assert has_all_grants(without_grants)


async def test_an_interrupted_pull_continues_after_its_stored_batches(without_grants: Path) -> None:
    with pytest.raises(ConnectionError):
        await Federation(max_calls=2).pull(without_grants)
    assert not list(without_grants.rglob(GRANTED))
    assert await Federation().pull(without_grants) == 20
    assert has_all_grants(without_grants)


async def test_unfinished_runs_are_fetched_again_and_leave_no_old_batch(
    without_grants: Path,
) -> None:
    for ended in (False, False, True):
        await Federation(ended=ended).pull(without_grants)
        assert len(list((without_grants / GRANTS).iterdir())) == 3
    assert has_all_grants(without_grants)
    federation = Federation()
    await federation.pull(without_grants)
    assert not federation.requested


async def test_a_pull_keeps_single_files_and_replaces_those_of_unfinished_runs(
    with_single_files: Path,
) -> None:
    digest = next(iter(MONTH.observations))
    (with_single_files / GRANTS / f"{digest}.open").touch()
    federation = Federation()
    await federation.pull(with_single_files)
    await federation.pull(with_single_files)
    assert federation.requested == [digest]
    assert not list((with_single_files / GRANTS).glob(f"{digest}.*"))
    assert has_all_grants(with_single_files)


@pytest.mark.parametrize("length", [0, 50, -50])
async def test_a_truncated_batch_is_named(without_grants: Path, length: int) -> None:
    await Federation().pull(without_grants)
    batch = min((without_grants / GRANTS).iterdir())
    batch.write_bytes(batch.read_bytes()[:length])
    with pytest.raises(IntertieError, match=batch.name) as caught:
        has_all_grants(without_grants)
    assert caught.value.reason is Reason.CONFIG_INVALID
