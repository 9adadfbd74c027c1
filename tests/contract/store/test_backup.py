"""Backups: one consistent state of a live store, each file checked, restored whole or not."""

import asyncio
import json
import stat
import tarfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from intertie.clock import SystemClock
from intertie.errors import IntertieError, Reason
from intertie.ports import Put, ShardCommit
from intertie.store.backup.archive import MANIFEST, RESTORED, STORE, Manifest, read_backup
from intertie.store.backup.restore import restore
from intertie.store.backup.save import LAST_BACKUP, save
from intertie.store.open import open_store

SHARD = 3
LEFT_OUT = {"lock", "incarnations.json", "log.jsonl", LAST_BACKUP, RESTORED}


def url(state: Path) -> str:
    return f"sqlite:///{state / STORE}"


@pytest.fixture
def state(tmp_path: Path) -> Path:
    """A region's state directory without a store yet."""
    directory = tmp_path / "region"
    (directory / "keys").mkdir(parents=True)
    (directory / "blobs" / "ab").mkdir(parents=True)
    (directory / "keys" / "log.key").write_text("secret")
    (directory / "keys" / "log.key").chmod(0o600)
    (directory / "config.toml").write_text("region = 'eu'")
    (directory / "config.toml").chmod(0o644)
    (directory / "blobs" / "ab" / ("ab" * 32)).write_bytes(b"weights")
    for name in LEFT_OUT - {"lock"}:
        (directory / name).write_text("[]")
    return directory


@pytest.fixture
async def backup(state: Path, tmp_path: Path) -> Path:
    store = open_store(url(state))
    head = await store.acquire(SHARD)
    await store.commit([ShardCommit(SHARD, head.epoch, 1, [Put("run", "k", b"body")], [])])
    target = tmp_path / "backup.tar"
    save(state, target, software="1.2", now=SystemClock().now())
    await store.close()
    return target


def refused(call: Callable[[], object]) -> IntertieError:
    with pytest.raises(IntertieError) as caught:
        call()
    return caught.value


async def test_a_restored_directory_is_the_saved_one_without_what_must_not_come_back(
    state: Path, backup: Path, tmp_path: Path
) -> None:
    restored = tmp_path / "new" / "region"
    manifest = restore(backup, restored)
    assert (manifest.service, manifest.software) == ("regional", "1.2")
    assert [(s.shard, s.epoch) for s in manifest.shards] == [(SHARD, 1)]
    assert set(manifest.by_path) == {STORE, "config.toml", "keys/log.key"}
    for path in ("config.toml", "keys/log.key"):
        ours, theirs = restored / path, state / path
        assert ours.read_bytes() == theirs.read_bytes()
        assert stat.S_IMODE(ours.stat().st_mode) == stat.S_IMODE(theirs.stat().st_mode)
    assert not (restored / "blobs").exists()
    assert not any((restored / name).exists() for name in LEFT_OUT - {RESTORED})
    assert (restored / RESTORED).read_bytes() == b"", "the region is told, and not by the backup"
    store = open_store(url(restored))
    assert await store.get(SHARD, "run", "k") == b"body"
    assert (await store.acquire(SHARD)).epoch == 2, "whoever held the shard before is fenced"
    await store.close()


async def test_a_store_that_is_written_meanwhile_is_saved_as_it_was_at_one_instant(
    state: Path, tmp_path: Path
) -> None:
    """Each commit writes two rows of one number: a copy that has one of them only is torn."""
    store = open_store(url(state))
    head = await store.acquire(SHARD)
    stopped = False

    async def write() -> int:
        number = 0
        while not stopped or number < 2:
            number += 1
            body = str(number).encode() * 400
            puts = [Put("run", "a", body), Put("run", f"{number % 97}", body)]
            await store.commit([ShardCommit(SHARD, head.epoch, 1, puts, [])])
        return number

    writing = asyncio.create_task(write())
    targets = [tmp_path / f"{n}.tar" for n in range(5)]
    for target in targets:
        now = SystemClock().now()
        await asyncio.to_thread(partial(save, state, target, software="1", now=now))
    stopped = True
    assert await writing > 0
    await store.close()
    for number, target in enumerate(targets):
        restored = tmp_path / f"restored-{number}"
        restore(target, restored)
        copy = open_store(url(restored))
        first = await copy.get(SHARD, "run", "a")
        if first is not None:
            last = int(first[: len(first) // 400])
            assert await copy.get(SHARD, "run", f"{last % 97}") == first
        await copy.close()


def test_a_backup_is_for_its_owner_alone_and_leaves_no_other_file(backup: Path) -> None:
    assert stat.S_IMODE(backup.stat().st_mode) == 0o600
    assert {path.name for path in backup.parent.iterdir()} == {"region", "backup.tar"}


@pytest.mark.parametrize("path", [MANIFEST, STORE, "config.toml", "keys/log.key"])
def test_a_changed_byte_of_any_file_is_found_and_nothing_is_restored(
    backup: Path, tmp_path: Path, path: str
) -> None:
    with tarfile.open(backup) as archive:
        member = archive.getmember(path)
    data = bytearray(backup.read_bytes())
    at = member.offset_data + (
        data[member.offset_data :].index(b'"sha256": "') + 12 if path == MANIFEST else 3
    )
    data[at] ^= 1
    backup.write_bytes(data)
    assert refused(lambda: read_backup(backup)).reason is Reason.DIGEST_MISMATCH
    assert refused(lambda: restore(backup, tmp_path / "new")).reason is Reason.DIGEST_MISMATCH
    assert {path.name for path in tmp_path.iterdir()} == {"region", "backup.tar"}


@pytest.mark.parametrize("share", [0.0, 0.2, 0.9])
def test_a_backup_that_was_cut_off_is_refused(backup: Path, share: float) -> None:
    data = backup.read_bytes()
    backup.write_bytes(data[: int(len(data.rstrip(bytes(1))) * share)])
    assert refused(lambda: read_backup(backup)).reason is Reason.DIGEST_MISMATCH


def test_a_file_that_the_manifest_does_not_name_is_refused(backup: Path, tmp_path: Path) -> None:
    with tarfile.open(backup, "a") as archive:
        archive.add(tmp_path / "region" / "config.toml", "more")
    assert "more than its manifest" in refused(lambda: read_backup(backup)).message


@pytest.mark.parametrize("path", ["../evil", "/etc/evil", "a/../../evil", "", "."])
def test_a_manifest_that_names_a_path_elsewhere_is_no_manifest(path: str) -> None:
    file = {"path": path, "mode": 0o600, "size": 0, "sha256": ""}
    body = {"format": "intertie.backup/v1", "shards": [], "files": [file]}
    with pytest.raises(ValueError, match="no path below a state directory"):
        Manifest.decode(json.dumps(body).encode())


def test_a_backup_and_a_restore_overwrite_nothing(backup: Path, state: Path) -> None:
    now = SystemClock().now()
    again = refused(lambda: save(state, backup, software="1", now=now))
    assert again.reason is Reason.ALREADY_EXISTS
    assert refused(lambda: restore(backup, state)).reason is Reason.ALREADY_EXISTS


@pytest.mark.parametrize("missing", [STORE, "keys/log.key"])
def test_what_is_no_state_directory_is_told_with_what_is_missing(
    backup: Path, state: Path, missing: str
) -> None:
    (state / missing).unlink()
    now = SystemClock().now()
    fault = refused(lambda: save(state, backup.with_name("b"), software="1", now=now))
    assert fault.reason is Reason.NOT_FOUND
    assert missing in fault.message
