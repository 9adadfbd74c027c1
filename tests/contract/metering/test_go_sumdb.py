"""Verifies the log formats with golang.org/x/mod/sumdb, which backs Go's checksum database."""

import json
import subprocess
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from intertie.billing.metering.log import checkpoint, merkle, note
from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.merkle import CompactRange, leaf_hash
from intertie.billing.metering.log.note import Signer
from intertie.billing.metering.log.parsing import base64_text
from serverlib.metering.tiles import TreeEdge, tiles_after_append
from tests.support.go import build_go
from tests.support.metering import nodes_of

ORIGIN = "fed.example/region/r1/metering"
LOG = Signer.from_seed(ORIGIN, b"\x01" * 32)
WITNESS = Signer.from_seed("fed.example/witness", b"\x02" * 32, note.ED25519_COSIGNATURE)
SIZE = 300
LEAVES = [sha256(b"%d" % n).digest() * 2 for n in range(SIZE)]
HASHES = [leaf_hash(leaf) for leaf in LEAVES]


@pytest.fixture(scope="module")
def checker(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_go("proofs", tmp_path_factory.mktemp("go"))


def evidence() -> dict[str, Any]:
    node = nodes_of(HASHES)
    root = CompactRange().extend(HASHES).root()
    signed = checkpoint.sign(LogCheckpoint(ORIGIN, SIZE, root), LOG)
    signed = checkpoint.cosign(signed, WITNESS, 1_700_000_000)
    _, writes = tiles_after_append(TreeEdge(), HASHES)
    return {
        "Vkey": LOG.key.vkey,
        "Checkpoint": signed.decode(),
        "Leaves": [base64_text(leaf) for leaf in LEAVES],
        "Inclusions": [
            {
                "Index": index,
                "Proof": [base64_text(h) for h in merkle.inclusion_proof(node, index, SIZE)],
            }
            for index in range(SIZE)
        ],
        "Consistencies": [
            {
                "Old": old,
                "OldRoot": base64_text(CompactRange().extend(HASHES[:old]).root()),
                "Proof": [base64_text(h) for h in merkle.consistency_proof(node, old, SIZE)],
            }
            for old in range(1, SIZE + 1)
        ],
        "Tiles": {
            write.tile.path().replace("tile/", "tile/8/", 1): base64_text(write.data)
            for write in writes
        },
    }


def run(checker: Path, given: dict[str, Any]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [checker], input=json.dumps(given), capture_output=True, text=True, timeout=60, check=False
    )


def test_go_accepts_notes_roots_proofs_and_tiles(checker: Path) -> None:
    done = run(checker, evidence())
    assert (done.returncode, done.stdout) == (0, f"{ORIGIN} {SIZE} ok\n"), done.stderr


def test_go_rejects_modified_evidence(checker: Path) -> None:
    good = evidence()
    for modified in [
        good | {"Checkpoint": good["Checkpoint"].replace("\n300\n", "\n301\n")},
        good | {"Leaves": [*good["Leaves"][:-1], base64_text(b"other")]},
        good | {"Inclusions": [good["Inclusions"][3] | {"Index": 4}]},
        good | {"Consistencies": [good["Consistencies"][3] | {"Old": 5}]},
        good | {"Tiles": {"tile/8/0/000": base64_text(b"".join(HASHES[1:257]))}},
    ]:
        assert run(checker, modified).returncode == 1
