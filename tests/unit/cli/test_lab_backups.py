"""What the backups of a lab keep and put back. tests/sites/test_run_a_lab.py runs servers."""

import asyncio
import errno
import json
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from intertie.errors import IntertieError
from intertie.sdk.contexts import DEFAULT_TRUST_DOMAIN, VARIABLE
from intertie.sdk.membership.config_file import edit_config, write_config
from servercli.lab import backups, missing_files, restore, steps
from servercli.lab.reconcile import reconcile
from servercli.server_files import load_server
from serverlib.blobs.references import References, StorageClass
from serverlib.blobs.store import BlobHealth
from serverlib.store.backup.locations import BackupDirectory
from serverlib.store.backup.record import read_record
from serverlib.store.backup.restore import open_backup
from serverlib.store.open import open_store
from serverlib.store.ownership import LAST_ROOT
from tests.support.blob_table import digest, open_table, stored_digests
from tests.support.server_files import ServerFiles
from tests.support.server_user import forbid_root_in_directories_of


@dataclass
class Head:
    """A lab with a real store and blob root in its region. It keeps two backups."""

    lab: steps.LabSettings
    table: References
    disk: Path

    @property
    def root(self) -> Path:
        return self.lab.state("region") / "blobs"

    @property
    def key(self) -> Path:
        return self.lab.directory / "recovery.key"

    def file(self, data: bytes) -> Path:
        return self.root / "projects" / "ada" / digest(data)[:2] / digest(data)

    def copies(self) -> set[Path]:
        return set(self.disk.glob("*-files/??/*.age"))

    async def store(self, *files: bytes, kind: StorageClass = StorageClass.RESULT) -> None:
        for data in files:
            reference = self.table.new("ada", "task", data.decode(), kind)
            await self.table.add(reference, {digest(data): len(data)})
            await self.table.blobs.of("ada").put(data)

    async def delete(self, data: bytes) -> None:
        await self.table.drop(self.table.new("ada", "task", data.decode()))
        await self.table.collect()

    async def cli(self, *arguments: object, **options: bool) -> str:
        words = ("backup", *arguments, "--dir", self.lab.directory)
        return await asyncio.to_thread(ServerFiles(self.lab.directory).cli, *words, **options)

    async def night(self, *, fails: bool = False) -> str:
        return await self.cli("save", self.disk, "--with-files", fails=fails, stderr=True)

    async def put_back(self, *options: str, fails: bool = False) -> str:
        arguments = ("restore", self.disk, "--missing-files", "--key", self.key, *options)
        return await self.cli(*arguments, fails=fails)

    def restore(self, directory: Path) -> steps.LabSettings:
        restore.restore_lab(str(self.disk), self.key, directory, lambda _: None)
        restore.move_into_place(directory)
        return steps.load_lab(directory)


@pytest.fixture
def host() -> Iterator[Path]:
    """Unlike `tmp_path`, a server's user can enter it."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.fixture
async def head(host: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Head]:
    monkeypatch.setenv(VARIABLE, str(host / "contexts.toml"))
    monkeypatch.setattr(backups, "ensure_timer", lambda _: None)
    directory = host / "lab"
    region = directory / "region"
    (region / "identity").mkdir(parents=True)
    (region / "ca").mkdir()
    settings = {"name": "lab", "host": "a.net", "jurisdiction": "DE", "port_offset": 0}
    write_config(directory / steps.SETTINGS_FILE, {**settings, "is_first": False})
    write_config(directory / "backup.toml", {"keep": 2})
    config = {
        "region": "lab",
        "jurisdiction": "DE",
        "trust_domain": DEFAULT_TRUST_DOMAIN,
        "state_dir": str(region / "state"),
        "identity_dir": str(region / "identity"),
        "enrollment": {"ca_dir": str(region / "ca"), "endpoints": ["127.0.0.1:1"]},
    }
    write_config(region / "config.toml", config)
    store = open_store(f"sqlite:///{region}/state/store.sqlite")
    table = await open_table(region / "state" / "blobs", store=store)
    await table.blobs.claim("region lab", region / "state")
    yield Head(steps.load_lab(directory), table, host / "backups")
    await store.close()


async def test_a_lab_without_a_federation_is_restored_as_an_ordinary_region(head: Head) -> None:
    await head.night()
    lab = head.restore(head.lab.directory.with_name("restored"))
    with pytest.raises(IntertieError, match="ordinary region") as caught:
        reconcile(lab)
    assert caught.value.remedy.endswith(f"serve --config {lab.config('region')}")
    assert load_server(lab.config("region")).state_dir == lab.directory / "region" / "state"


async def test_lost_files_return_and_deleted_ones_do_not(head: Head) -> None:
    await head.store(b"quarantined", b"removed", b"deleted", b"intact")
    await head.store(b"upload", kind=StorageClass.UPLOAD)
    await head.night()
    head.file(b"quarantined").write_bytes(b"rotten")
    await head.night()
    assert await head.table.blobs.of("ada").check(digest(b"quarantined")) is BlobHealth.DAMAGED
    head.file(b"removed").unlink()
    head.file(b"upload").unlink()
    await head.delete(b"deleted")
    assert "3 stored files are missing" in await head.night()
    assert await head.put_back() == "region: 3 put back, 0 still missing\n"
    needed = (b"quarantined", b"removed", b"intact", b"upload")
    assert stored_digests(head.root) == set(map(digest, needed))
    assert all(head.file(data).read_bytes() == data for data in needed)
    assert json.loads(await head.put_back("-o", "json")) == {
        "stores": [{"server": "region", "restored": [], "missing": []}]
    }


@pytest.mark.heavy
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change owners")
async def test_files_are_put_back_by_the_user_of_their_server(head: Head) -> None:
    await head.store(b"model")
    await head.night()
    shutil.rmtree(head.root / "projects")
    state, user = head.lab.state("region"), 4321
    for path in (state, *state.rglob("*")):
        os.chown(path, user, user)
    with forbid_root_in_directories_of(user):
        assert "1 stored files are missing" in await head.night()
        assert "1 put back" in await head.put_back()
    assert head.file(b"model").read_bytes() == b"model"
    assert {path.stat().st_uid for path in head.root.rglob("*")} == {user}


async def test_a_file_that_is_deleted_while_it_is_put_back_does_not_return(head: Head) -> None:
    await head.store(b"model")
    await head.night()
    head.file(b"model").unlink()
    loop = asyncio.get_running_loop()

    def delete_first(*arguments: Any) -> Any:
        asyncio.run_coroutine_threadsafe(head.delete(b"model"), loop).result()
        return open_backup(*arguments)

    with patch.object(missing_files, "open_backup", delete_first):
        assert "0 put back, 0 still missing" in await head.put_back()
    assert not stored_digests(head.root)


@pytest.mark.parametrize("first_list", ["intact", "of 0.6.0", "damaged"])
async def test_a_file_goes_with_the_last_backup_that_had_it(head: Head, first_list: str) -> None:
    await head.store(b"model")
    await head.night()
    before = head.copies()
    (listed,) = head.disk.glob("*-files/*.list")
    if first_list == "of 0.6.0":
        listed.unlink()
    elif first_list == "damaged":
        listed.write_bytes(b"")
    await head.delete(b"model")
    await head.night()
    assert head.copies() == before
    await head.night()
    assert len(head.copies()) == len(before) - 1
    assert len(list(head.disk.glob("*-files/*.list"))) == 2


async def test_an_emptied_store_outlasts_the_rotation(head: Head, tmp_path: Path) -> None:
    await head.store(b"model")
    await head.night()
    shutil.rmtree(head.root / "projects")
    for _ in range(3):
        await head.night()
    new = head.restore(tmp_path / "new")
    assert stored_digests(new.state("region") / "blobs") == {digest(b"model")}


async def test_an_unmounted_store_is_neither_saved_nor_filled(head: Head) -> None:
    await head.store(b"model")
    await head.night()
    shutil.rmtree(head.root)
    await head.night(fails=True)
    last = head.lab.state("region") / LAST_ROOT
    assert f"delete {last}" in await head.put_back(fails=True)
    assert not head.root.exists()
    last.unlink()
    assert "1 put back" in await head.put_back()
    await head.table.blobs.claim("region lab", last.parent)
    await head.store(b"next")
    await head.night()


async def test_damage_is_neither_saved_nor_put_back(head: Head) -> None:
    await head.night()
    marker = head.copies()
    await head.store(b"model")
    head.file(b"model").write_bytes(b"rotten")
    assert "is damaged, and was not copied" in await head.night()
    head.file(b"model").write_bytes(b"model")
    await head.night()
    head.file(b"model").unlink()
    assert "1 put back" in await head.put_back()
    head.file(b"model").unlink()
    (copy,) = head.copies() - marker
    shutil.copyfile(marker.pop(), copy)
    assert "no intact copy" in await head.put_back(fails=True)
    assert not stored_digests(head.root)


async def test_an_older_backup_helps_if_the_newest_is_damaged(head: Head) -> None:
    await head.store(b"model")
    await head.night()
    await head.night()
    os.truncate(max(head.disk.glob("*.tar.age")), 500)
    head.file(b"model").unlink()
    assert "1 put back" in await head.put_back()


async def test_an_unfinished_backup_deletes_no_kept_file(head: Head) -> None:
    await head.store(b"old")
    await head.night()
    before = head.copies()
    await head.delete(b"old")
    await head.store(b"new")
    for code in (errno.EIO, errno.ENOSPC):
        failure = OSError(code, os.strerror(code))
        with patch.object(BackupDirectory, "put", side_effect=failure):
            await head.night(fails=True)
        assert head.copies() >= before
    assert head.copies() == before, "a full disk is freed"


async def test_the_first_backup_has_the_nightly_plan(head: Head, tmp_path: Path) -> None:
    await head.cli("save", head.disk, "--nightly", "--with-files")
    plan = backups.read_plan(head.restore(tmp_path / "new"))
    assert plan == backups.read_plan(head.lab)
    assert (plan.directory, plan.with_files, plan.keep) == (str(head.disk), True, 2)


def limit_disk(monkeypatch: pytest.MonkeyPatch, directory: Path, free_bytes: int) -> None:
    """Let the mirror see a disk on which the backups in `directory` share `free_bytes`."""

    def usage(path: Path) -> object:
        used = sum(file.stat().st_size for file in directory.rglob("*.age"))
        return shutil.disk_usage(path)._replace(free=free_bytes - used)

    monkeypatch.setattr("servercli.lab.stored_files.shutil", SimpleNamespace(disk_usage=usage))


async def store_large(head: Head, name: str) -> bytes:
    data = os.urandom(1 << 20)
    await head.table.add(head.table.new("ada", "task", name), {digest(data): len(data)})
    await head.table.blobs.of("ada").put(data)
    return data


async def test_a_new_lab_has_a_complete_encrypted_backup(head: Head) -> None:
    await head.store(b"a result")
    backups.plan_nightly_backups(head.lab)
    (advice,) = await asyncio.to_thread(backups.ensure_first_backup, head.lab)
    assert str(head.key) in advice
    assert not backups.ensure_first_backup(head.lab), "the owner is told once"
    assert read_record(head.lab.state("region")).is_on_same_disk
    head.disk = Path(backups.read_plan(head.lab).directory)
    assert not any(b"a result" in file.read_bytes() for file in head.disk.rglob("*.age"))

    lab = head.restore(head.lab.directory.with_name("restored"))
    result = head.file(b"a result").relative_to(head.lab.directory)
    assert (lab.directory / result).read_bytes() == b"a result"
    assert Path(backups.read_plan(lab).directory).is_relative_to(lab.directory)


async def test_another_disk_replaces_the_default_backups(head: Head) -> None:
    backups.plan_nightly_backups(head.lab)
    await head.cli("save")
    default = Path(backups.read_plan(head.lab).directory)
    await head.cli("save", head.disk, "--nightly")
    assert backups.read_plan(head.lab).with_files
    assert default.exists()
    edit_config(head.lab.directory / "backup.toml", {"keep": 2})
    await head.cli("save")
    assert not default.exists()


async def test_old_backups_make_space_on_the_labs_disk(
    head: Head, monkeypatch: pytest.MonkeyPatch
) -> None:
    backups.plan_nightly_backups(head.lab)
    head.disk = Path(backups.read_plan(head.lab).directory)
    limit_disk(monkeypatch, head.disk, 7 << 20)
    for night in range(6):
        await store_large(head, str(night))
        await head.cli("save")
        assert not read_record(head.lab.state("region")).failure
        await head.delete(str(night).encode())
    assert 2 <= len(list(head.disk.glob("*.tar.age"))) <= 3


async def test_files_that_do_not_fit_fail_the_status(
    head: Head, monkeypatch: pytest.MonkeyPatch
) -> None:
    backups.plan_nightly_backups(head.lab)
    head.disk = Path(backups.read_plan(head.lab).directory)
    limit_disk(monkeypatch, head.disk, 3 << 20)
    for name in "abc":
        await store_large(head, name)
    assert "not included: some stored files" in await head.cli("save", stderr=True)
    assert "Use another disk" in read_record(head.lab.state("region")).failure
    assert sum(file.stat().st_size for file in head.copies()) < 3 << 19
