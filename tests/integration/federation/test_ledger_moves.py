"""Bans, tokens and identities follow a federation into etcd, and through its backups."""

import asyncio
from pathlib import Path

import pytest

from federation.adapters.enrollment import open_enrollment
from serverlib.etcd.interface import WriteKey
from serverlib.identity.bans import Bans
from serverlib.store.open import open_store
from tests.support.etcd_server import etcd_binary, running_etcd
from tests.support.server_files import ServerFiles

pytestmark = pytest.mark.skipif(etcd_binary() is None, reason="etcd is not installed")


def ledger(server: ServerFiles, *new_keys: str) -> set[str]:
    """Open the ledger as a starting replica does, add keys, and return all keys."""

    async def use() -> set[str]:
        store = open_store(server.config.store_url)
        backend = await open_enrollment(server.config, store, Bans())
        try:
            if new_keys:
                await backend.ledger.txn((), tuple(WriteKey(key, b"{}") for key in new_keys))
            return {entry.key for entry in (await backend.ledger.list("enrollment/")).entries}
        finally:
            await backend.close()
            await store.close()

    return asyncio.run(use())


def test_ledger_moves_into_an_empty_etcd_and_leaves_a_newer_one_alone(tmp_path: Path) -> None:
    server = ServerFiles.create(tmp_path / "first" / "fed")
    before = ledger(server, *(f"enrollment/tokens/{n}" for n in range(200)))

    def restored(name: str, endpoints: list[str]) -> ServerFiles:
        copy = ServerFiles(tmp_path / name / "fed")
        copy.restore(tmp_path / "fed.tar")
        copy.configure({"etcd": {"endpoints": endpoints}})
        return copy

    with running_etcd(tmp_path / "etcd") as etcd:
        server.configure({"etcd": {"endpoints": list(etcd.endpoints)}})
        assert ledger(server) == before
        saved = ledger(server, "enrollment/tokens/in-etcd")
        server.save(tmp_path / "fed.tar")
        newest = ledger(server, "enrollment/tokens/after-the-backup")
        assert ledger(restored("same etcd", list(etcd.endpoints))) == newest
    assert ledger(restored("no etcd", [])) == saved
