"""Manifests have one canonical encoding and reject unsafe entries."""

import hashlib
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from intertie.errors import CallerError
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.manifest import MAX_BYTES, Manifest, decode_manifest, encode_manifest
from intertie.model.spec import FileRef

SHA = "a" * 64
NAMES = st.text(st.sampled_from("abcü0._-"), min_size=1, max_size=6).filter(
    lambda name: name not in (".", "..")
)
REFS = st.builds(
    FileRef,
    path=NAMES,
    sha256=st.binary(max_size=4).map(lambda b: hashlib.sha256(b).hexdigest()),
    size=st.integers(0, 2**62),
    mode=st.sampled_from((0o644, 0o755)),
)
MANIFESTS = st.builds(
    Manifest,
    files=st.lists(REFS, max_size=5, unique_by=lambda ref: ref.path).map(tuple),
)


def body(**changes: Any) -> bytes:
    entry = {"mode": 420, "path": "model.npz", "sha256": SHA, "size": 3}
    whole: dict[str, Any] = {"files": [entry], "version": 1}
    for name, value in changes.items():
        (whole if name in whole else entry)[name] = value
    return json.dumps(whole).encode()


@given(MANIFESTS)
def test_manifest_round_trips_sorted_by_path(manifest: Manifest) -> None:
    again = decode_manifest(encode_manifest(manifest))
    assert again.files == tuple(sorted(manifest.files, key=lambda ref: ref.path))
    assert again.size == sum(ref.size for ref in manifest.files)


@given(MANIFESTS)
def test_encoding_is_independent_of_file_order(manifest: Manifest) -> None:
    turned = Manifest(files=manifest.files[::-1])
    assert encode_manifest(manifest) == encode_manifest(turned)


def test_encoding_is_stable() -> None:
    files = (FileRef(path="model.npz", sha256=SHA, size=3, mode=0o644),)
    assert encode_manifest(Manifest(files=files)) == (
        b'{"files":[{"mode":420,"path":"model.npz","sha256":"' + SHA.encode() + b'","size":3}],'
        b'"version":1}'
    )


@pytest.mark.parametrize(
    ("data", "field"),
    [
        (b"", "manifest"),
        (b"\xff", "manifest"),
        (b"[" * 100_000, "manifest"),
        (b"[]", "manifest"),
        (b'{"files":[]}', "manifest"),
        (b" " * (MAX_BYTES + 1), "manifest"),
        (body(version=2), "manifest.version"),
        (body(files={}), "manifest"),
        (body(files=[{}] * 100_001), "manifest.files"),
        (body(files=[1]), "manifest.files[0]"),
        (body(extra=1), "manifest.files[0]"),
        (body(path="../etc/passwd"), "manifest.files[0].path"),
        (body(path="/etc/passwd"), "manifest.files[0].path"),
        (body(path="a\0"), "manifest.files[0].path"),
        (body(path="\ud800"), "manifest.files[0].path"),
        (body(path=5), "manifest.files[0]"),
        (body(sha256="A" * 64), "manifest.files[0].sha256"),
        (body(size=-1), "manifest.files[0].size"),
        (body(size=1.5), "manifest.files[0]"),
        (body(mode=0o4755), "manifest.files[0].mode"),
    ],
)
def test_invalid_manifest_reports_its_field(data: bytes, field: str) -> None:
    with pytest.raises(CallerError) as caught:
        decode_manifest(data)
    assert caught.value.fields[0].field == field


def test_the_chunks_of_a_terabyte_fit_into_a_manifest() -> None:
    size = (1 << 40) + 5
    chunks = tuple(f"{number:064x}" for number in range(size // CHUNK_BYTES + 1))
    manifest = Manifest(files=(FileRef(path="w", sha256=SHA, size=size),), chunks={SHA: chunks})
    blobs = decode_manifest(encode_manifest(manifest)).blobs
    assert tuple(blobs) == chunks
    assert (sum(blobs.values()), blobs[chunks[-1]]) == (size, 5)


@pytest.mark.parametrize(
    "chunks", [[], {SHA: []}, {SHA: [SHA, SHA]}, {SHA: ["../x"]}, {SHA: [1]}, {"0" * 64: [SHA]}]
)
def test_chunks_must_match_their_file(chunks: object) -> None:
    with pytest.raises(CallerError) as caught:
        decode_manifest(json.dumps(json.loads(body()) | {"chunks": chunks}).encode())
    assert caught.value.fields[0].field == "manifest.chunks"


def test_duplicate_paths_are_rejected() -> None:
    entry = {"mode": 420, "path": "a", "sha256": SHA, "size": 3}
    with pytest.raises(CallerError, match="listed twice"):
        decode_manifest(body(files=[entry, entry]))


def test_a_lone_surrogate_in_a_key_is_an_invalid_field() -> None:
    with pytest.raises(CallerError, match="bundles"):
        decode_manifest(rb'{"bundles":[{"\ud800":1}],"files":[],"version":1}')
