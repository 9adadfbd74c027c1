"""A run deletes superseded snapshots from a bucket, and never those of a newer run."""

from typing import Any

import pytest
from obstore.store import MemoryStore

from edge_agent.run_files.transfer.jobs import PruneSnapshots
from edge_agent.run_files.transfer.worker.prune import superseded_keys
from intertie.model.manifest import Manifest, encode_manifest
from intertie.model.spec import FileRef
from intertie.model.token import Token
from intertie.tree.sources import Bytes


@pytest.mark.parametrize("prefix", ["", "saves/"])
@pytest.mark.parametrize("older_than", [None, "1-9.1", "1-10.1"])
def test_only_own_and_older_snapshots_go(prefix: str, older_than: str | None) -> None:
    store: Any = MemoryStore()

    def save(location: str, weights: str) -> tuple[str, set[str]]:
        """Return the manifest, and the keys that only this snapshot has."""
        files = tuple(FileRef(path=name, sha256=name * 64, size=1) for name in ("0", weights))
        manifest = Bytes(encode_manifest(Manifest(files=files, location=location)))
        keys = {
            f"{prefix}{location}/{name}" for name in (weights * 64, f"{manifest.sha256}.manifest")
        }
        keys.add(f"{prefix}manifests/{manifest.sha256}")
        for key in (*keys, f"{prefix}{location}/{'0' * 64}", f"{prefix}{location}/notes"):
            store.put(key, manifest.data)
        return manifest.sha256, keys

    _, of_earlier_run = save("t/1-9.1/0", "a")
    previous, _ = save("t/1-9.1/0", "b")
    _, own = save("t/1-10.1/0", "b")
    newest, _ = save("t/1-10.1/0", "c")
    for location in ("t/1-10.1/1", "t/1-10.2/0", "t/1-11.1/0", "t2/1-1.1/0"):
        save(location, "b")
    job = PruneSnapshots(
        prefix="",
        location="t/1-10.1/0",
        older_than=Token.parse(older_than) if older_than else None,
        keep=frozenset({previous, newest}),
    )
    deleted = {key for keys in superseded_keys(store, prefix[:-1], job) for key in keys}
    assert deleted == (own | of_earlier_run if older_than == "1-10.1" else own)
