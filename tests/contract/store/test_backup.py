"""A backup recreates its server elsewhere, and a bad one changes nothing."""

import asyncio
import io
import json
import shutil
import sqlite3
import stat
import tarfile
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import asyncpg
import pytest

from devcluster.postgres import LocalPostgres
from federation.app import Application
from intertie.errors import IntertieError, Reason
from intertie.sdk.contexts import load_contexts
from serverlib.config import BackupSection
from serverlib.model.store import Put, ShardCommit
from serverlib.store.backup.archive import MANIFEST, RESTORED, BackupManifest
from serverlib.store.backup.encryption import create_key, decrypt, encrypt
from serverlib.store.backup.restore import restore
from serverlib.store.backup.save import save
from serverlib.store.backup.source import find_source
from serverlib.store.open import open_store
from serverlib.store.sql.postgres import transfer
from tests.support.server_files import SHARD, ServerFiles

ROWS = {"a": b"one", "b": bytes(range(256)) * 400}


@pytest.fixture
def old(tmp_path: Path) -> ServerFiles:
    server = ServerFiles.create(tmp_path / "old host" / "fed")
    server.put(ROWS)
    return server


@pytest.fixture
def new(tmp_path: Path) -> ServerFiles:
    return ServerFiles(tmp_path / "new host" / "other name")


@pytest.fixture
def backup(old: ServerFiles, tmp_path: Path) -> Path:
    return Path(old.save(tmp_path / "fed.tar")["location"])


def run_once(server: ServerFiles) -> None:
    async def start_and_stop() -> None:
        application = Application(server.config)
        await application.start()
        await application.stop()

    asyncio.run(start_and_stop())


def test_restore_needs_nothing_from_the_old_host(
    old: ServerFiles, new: ServerFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    elsewhere = old.directory.parent / "etc"
    elsewhere.mkdir()
    for name in ("cert.pem", "key.pem"):
        shutil.copy(old.directory / "identity" / name, elsewhere)
    (old.directory / "state" / "store.sqlite").rename(elsewhere / "tasks.db")
    (old.directory / "state" / "blobs").mkdir()
    (old.directory / "state" / "blobs" / "weights").touch()
    console = {"cert_file": f"{elsewhere}/cert.pem", "key_file": f"{elsewhere}/key.pem"}
    old.configure({"store": f"sqlite:///{elsewhere}/tasks.db", "console": console})
    old.file.write_text(f"# my comment\n{old.file.read_text()}")
    key, grant_key = (elsewhere / "key.pem").read_bytes(), old.config.keys / "grant.key"
    secret = grant_key.read_bytes()
    with monkeypatch.context() as patch:
        patch.setenv("INTERTIE_FEDERATION_TIMING__LEASE", "20m")
        saved = old.save(tmp_path / "fed.tar")
    shutil.rmtree(old.directory.parent)

    assert "intertie admin confirm-restore" in new.restore(tmp_path / "fed.tar")

    config = new.config
    assert new.rows() == ROWS
    assert (config.keys / "grant.key").read_bytes() == secret
    assert config.console.key_file is not None
    assert config.console.key_file.read_bytes() == key
    assert config.timing.lease == 20 * 60_000
    assert "# my comment" in new.file.read_text()
    assert "old host" not in new.file.read_text()
    context = load_contexts(new.directory.parent / "contexts.toml").get()
    assert Path(context.identity, "key.pem").is_file()
    for path in (tmp_path / "fed.tar", *new.directory.rglob("*")):
        assert not stat.S_IMODE(path.stat().st_mode) & 0o077, path
    assert not [
        file for file in saved["files"] if "blobs" in file["path"] or "root/" in file["path"]
    ]
    assert "blobs" in saved["not_included"][0]
    assert (config.state_dir / RESTORED).exists()
    run_once(new)
    assert not (config.state_dir / RESTORED).exists(), "the start makes a new generation"


def test_federation_that_never_started_is_backed_up(new: ServerFiles, tmp_path: Path) -> None:
    saved = ServerFiles.create(tmp_path / "fed").save(tmp_path / "fed.tar")
    assert "never started" in saved["not_included"][0]
    new.restore(tmp_path / "fed.tar")
    run_once(new)


def test_missing_store_is_not_left_out_silently(old: ServerFiles, tmp_path: Path) -> None:
    (old.directory / "state" / "store.sqlite").unlink()
    refusal = old.cli(
        "backup",
        "save",
        tmp_path / "b.tar",
        "--config",
        old.file,
        "--allow-unencrypted",
        fails=True,
    )
    assert "store.sqlite does not exist" in refusal


async def test_backup_of_a_running_store_is_consistent(old: ServerFiles, tmp_path: Path) -> None:
    """Each commit writes the same number to two rows, so a mismatch shows a torn copy."""
    store, source = (
        open_store(old.config.store_url),
        replace(find_source(old.config), options=BackupSection(allow_unencrypted=True)),
    )
    head = await store.acquire(SHARD)
    saving = asyncio.create_task(
        asyncio.to_thread(lambda: [save(source, f"{tmp_path}/", n)[0] for n in range(5)])
    )
    number = 0
    while not saving.done():
        number += 1
        puts = [Put("test", key, str(number).encode() * 400) for key in ("first", "second")]
        await store.commit([ShardCommit(SHARD, head.epoch, 1, puts, [])])
    await store.close()
    for index, location in enumerate(await saving):
        copy = ServerFiles(tmp_path / f"restored-{index}")
        restore(location, copy.directory)
        rows = await asyncio.to_thread(copy.rows)
        assert rows.get("first") == rows.get("second")


def test_encrypted_backup_needs_its_key_and_all_its_bytes(
    old: ServerFiles, new: ServerFiles, tmp_path: Path
) -> None:
    key, other = tmp_path / "backup.key", tmp_path / "other.key"
    recipient = old.cli("backup", "keygen", key, "-o", "name").strip()
    old.cli("backup", "keygen", other)
    backup = Path(old.save(f"{tmp_path}/backups/", "--recipient", recipient)["location"])
    data = backup.read_bytes()
    assert b"PRIVATE KEY" not in data
    assert "--key: is needed" in new.restore(backup, fails=True)
    assert "was not encrypted for" in new.restore(backup, "--key", other, fails=True)
    for size in (30, len(data) // 2, len(data) - 1):
        (tmp_path / "cut").write_bytes(data[:size])
        assert "not a valid backup" in new.restore(tmp_path / "cut", "--key", key, fails=True)
    new.restore(backup.parent, "--key", key)
    assert new.rows() == ROWS


def test_a_planted_file_is_not_taken_for_the_newest_backup(
    old: ServerFiles, new: ServerFiles, tmp_path: Path
) -> None:
    key = tmp_path / "backup.key"
    recipient = old.cli("backup", "keygen", key, "-o", "name").strip()
    backup = Path(old.save(f"{tmp_path}/backups/", "--recipient", recipient)["location"])
    planted = Path(old.save(f"{tmp_path}/backups/")["location"])

    for _ in ("by its own name", "disguised"):
        for arguments in [(backup.parent, "--key", key), (planted, "--key", key), (backup.parent,)]:
            assert "is not encrypted" in old.cli("backup", "inspect", *arguments, fails=True)
            assert "is not encrypted" in new.restore(*arguments, fails=True)
        planted = planted.rename(f"{planted}.age".replace(".age.age", ".age"))

    planted.write_bytes(backup.read_bytes())  # An old backup would undo later bans.
    assert "was renamed" in new.restore(backup.parent, "--key", key, fails=True)
    new.restore(planted, "--key", key)


def test_full_disk_is_not_mistaken_for_a_damaged_backup(tmp_path: Path) -> None:
    key, plain, encrypted = tmp_path / "key", tmp_path / "plain", tmp_path / "encrypted"
    plain.write_bytes(bytes(1 << 20))
    encrypt(plain, encrypted, [create_key(key)])
    with pytest.raises(OSError, match="No space left"):
        decrypt(encrypted, Path("/dev/full"), key, "the backup")


@pytest.mark.parametrize("url", ["gs://bucket/a.tar", "S3://bucket/", "https://s3.example/bucket"])
def test_unknown_url_is_not_taken_for_a_path(old: ServerFiles, url: str) -> None:
    refusal = old.cli("backup", "save", url, "--config", old.file, fails=True)
    assert "s3://BUCKET/PREFIX" in refusal


def test_private_keys_go_to_a_disk_only_by_choice(old: ServerFiles, tmp_path: Path) -> None:
    refusal = old.cli("backup", "save", tmp_path / "clear.tar", "--config", old.file, fails=True)
    assert "backup keygen" in refusal
    assert not (tmp_path / "clear.tar").exists()


def test_private_keys_go_to_s3_only_by_choice(old: ServerFiles) -> None:
    refusal = old.cli("backup", "save", "s3://bucket/a", "--config", old.file, fails=True)
    assert "--allow-unencrypted" in refusal
    old.configure({"backup": {"url": "s3://bucket/a"}})
    with pytest.raises(IntertieError, match="allow_unencrypted"):
        _ = old.config
    old.configure({"backup": {"url": "s3://bucket/a", "allow_unencrypted": True}})
    assert old.config.backup.url == "s3://bucket/a"


@pytest.mark.parametrize("path", [MANIFEST, "state/store.sqlite", "keys/grant.key"])
def test_damaged_backup_is_not_restored(backup: Path, new: ServerFiles, path: str) -> None:
    with tarfile.open(backup) as archive:
        start = archive.getmember(path).offset_data
    data = bytearray(backup.read_bytes())
    data[data.index(b'"sha256": "', start) + 12 if path == MANIFEST else start + 3] ^= 1
    backup.write_bytes(data)
    assert "does not match its digest" in new.restore(backup, fails=True)
    assert not new.directory.exists()


def test_truncated_or_extended_backup_is_not_restored(backup: Path, new: ServerFiles) -> None:
    data = backup.read_bytes()
    with tarfile.open(backup, "a") as archive:
        archive.add(__file__, "more")
    assert "not in its manifest" in new.restore(backup, fails=True)
    for share in (0.0, 0.01, 0.2, 0.9):
        backup.write_bytes(data[: int(len(data.rstrip(bytes(1))) * share)])
        assert "truncated" in new.restore(backup, fails=True)
        assert not new.directory.exists()


def test_existing_servers_and_backups_are_never_overwritten(
    old: ServerFiles, backup: Path, tmp_path: Path
) -> None:
    assert "exists" in old.cli(
        "backup", "save", backup, "--config", old.file, "--allow-unencrypted", fails=True
    )
    assert "is not empty" in old.restore(backup, fails=True)
    other = ServerFiles.create(tmp_path / "other")
    assert "backup of another server" in other.restore(backup, fails=True)
    for server in (old, other):
        server.save(f"{tmp_path}/shared/")
    refusal = ServerFiles(tmp_path / "new").restore(tmp_path / "shared", fails=True)
    assert "several servers" in refusal
    assert old.rows() == ROWS


def postgres_row_counts(url: str) -> dict[str, int]:
    async def count() -> dict[str, int]:
        connection = await asyncpg.connect(url)
        tables = await connection.fetch("SELECT relname FROM pg_stat_user_tables")
        counts = {
            name: await connection.fetchval(f"SELECT count(*) FROM {name}")
            for (name,) in tables
            if name != "meta"
        }
        await connection.close()
        return counts

    return asyncio.run(count())


def test_every_table_of_a_federation_is_copied_to_and_from_postgres(
    old: ServerFiles, postgres: LocalPostgres, postgres_url: str, tmp_path: Path
) -> None:
    run_once(old)
    old.cli("federation", "migrate", "--config", old.file, "--to", postgres_url)
    run_once(old)
    postgres.sql("INSERT INTO feeds VALUES ('feed/payer/test', 7, '')")
    before = postgres_row_counts(postgres_url)
    backup = old.save(tmp_path / "fed.tar")["location"]
    postgres.empty()

    ServerFiles(tmp_path / "new" / "fed").restore(backup)

    after = postgres_row_counts(postgres_url)
    assert after.keys() == before.keys()
    assert {name for name in before if after[name] < before[name]} == set()


def test_a_backup_adds_no_table_to_the_database_of_an_older_version(
    old: ServerFiles, postgres: LocalPostgres, postgres_url: str, tmp_path: Path
) -> None:
    old.configure({"store": postgres_url})
    old.put({"c": b"in PostgreSQL"})
    postgres.sql("DROP TABLE feed_entries, feeds, feed_state")

    asyncio.run(transfer.dump(postgres_url, tmp_path / "copy.sqlite"))

    with closing(sqlite3.connect(tmp_path / "copy.sqlite")) as copy:
        tables = copy.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
    assert {name for (name,) in tables} == {"meta", *postgres_row_counts(postgres_url)}


def test_postgres_is_backed_up_and_restored(
    old: ServerFiles, postgres: LocalPostgres, postgres_url: str, tmp_path: Path
) -> None:
    def host(name: str) -> ServerFiles:
        return ServerFiles(tmp_path / name / "fed")

    old.configure({"store": postgres_url})
    old.put({"c": b"in PostgreSQL"})
    run_once(old)
    backup = old.save(tmp_path / "fed.tar")["location"]
    old.put({"d": b"after the backup"})

    assert "already holds the state" in host("a").restore(backup, fails=True)
    assert "are lost" not in host("a").restore(backup, "--keep-store")
    assert host("a").rows().keys() == {"c", "d"}
    host("b").restore(backup, "--store", "sqlite")
    assert host("b").rows() == {"c": b"in PostgreSQL"}
    postgres.empty()
    assert "is empty" in host("c").restore(backup, "--keep-store", fails=True)
    host("c").restore(backup)
    assert host("c").rows() == {"c": b"in PostgreSQL"}
    run_once(host("c"))

    postgres.empty()
    other = ServerFiles.create(tmp_path / "other")
    other.configure({"store": postgres_url})
    run_once(other)
    assert "belongs to another server" in host("d").restore(backup, "--keep-store", fails=True)
    with pytest.raises(IntertieError, match="The store belongs to the federation with the key"):
        run_once(old)
    run_once(other)


@pytest.mark.parametrize("path", ["../evil", "/etc/evil", "a/../../evil", "", "."])
def test_manifest_path_outside_the_directory_is_refused(backup: Path, path: str) -> None:
    with tarfile.open(backup) as archive:
        body = json.load(archive.extractfile(MANIFEST) or io.BytesIO())
    body["files"][0]["path"] = path
    with pytest.raises(ValueError, match="not a path inside"):
        BackupManifest.decode(json.dumps(body).encode())


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"format": "intertie.backup/v4"}, Reason.STATE_DIR_OLDER),
        ({"format": "intertie.backup/v99"}, Reason.STATE_DIR_NEWER),
        ({"schema": 4}, Reason.STATE_DIR_OLDER),
        ({"schema": 99}, Reason.STATE_DIR_NEWER),
    ],
)
def test_a_backup_of_another_version_is_refused_as_such(
    backup: Path, change: dict[str, object], reason: Reason
) -> None:
    with tarfile.open(backup) as archive:
        body = json.load(archive.extractfile(MANIFEST) or io.BytesIO())
    with pytest.raises(IntertieError) as caught:
        BackupManifest.decode(json.dumps(body | change).encode())
    assert caught.value.reason is reason
