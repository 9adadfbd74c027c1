"""What a hostile node can do with the presigned URLs of a real S3 store."""

import hashlib
import os
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import AsyncMock, patch

import httpx
import pytest

from intertie.errors import IntertieError
from serverlib.blobs.direct import DirectTransfers
from serverlib.blobs.store import BlobStore
from serverlib.blobs.upload_urls import COPY_SOURCE, required_headers
from tests.support.s3_server import S3Server

pytestmark = pytest.mark.heavy

GOOD, BAD = b"g" * 100_000, b"b" * 100_000
SHA, SIZE = hashlib.sha256(GOOD).hexdigest(), len(GOOD)
record = AsyncMock()


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with S3Server(tmp_path_factory.mktemp("s3")) as server, patch.dict(os.environ, server.env):
        yield server


@pytest.fixture
def store(s3: S3Server, tmp_path: Path) -> BlobStore:
    return BlobStore(s3.uri(tmp_path.name), staging=tmp_path)


@pytest.fixture
def direct(store: BlobStore) -> DirectTransfers:
    assert store.bucket is not None
    return DirectTransfers(store.bucket)


def put(url: str, content: bytes) -> int:
    headers = required_headers(url)
    return httpx.put(url, content=content, headers=headers, trust_env=False, timeout=60).status_code


async def test_false_content_neither_replaces_a_blob_nor_reaches_another_project(
    store: BlobStore, direct: DirectTransfers
) -> None:
    lab, evil = store.of("lab"), store.of("evil")
    put(await direct.upload_url(evil, "hostile", SHA, SIZE), BAD)
    await direct.commit(evil, "hostile", SHA, SIZE, record)
    own = await direct.upload_url(lab, "honest", SHA, SIZE)
    for content in (GOOD, BAD):
        assert put(own, content) == 200
        await direct.commit(lab, "honest", SHA, SIZE, record)
    assert put(await direct.read_url(lab, SHA, SIZE), BAD) == 403
    assert await lab.get(SHA, SIZE) == GOOD


async def test_an_upload_of_another_size_is_refused_and_an_abandoned_one_expires(
    store: BlobStore, direct: DirectTransfers
) -> None:
    url = await direct.upload_url(store, "hostile", SHA, SIZE)
    put(url, BAD * 2)
    with pytest.raises(IntertieError, match="offset"):
        await direct.commit(store, "hostile", SHA, SIZE, record)
    put(url, BAD)
    assert [await store.collect_uploads(at_ms) for at_ms in (0, 1 << 50, 1 << 50)] == [0, 1, 0]


async def test_an_upload_url_cannot_copy_another_blob(
    s3: S3Server, store: BlobStore, direct: DirectTransfers, tmp_path: Path
) -> None:
    await store.put(GOOD)
    source = httpx.URL(await direct.read_url(store, SHA, SIZE)).path
    url = await direct.upload_url(store, "hostile", "0" * 64, SIZE)
    unsigned = url.replace(f"%3B{COPY_SOURCE}", "")
    async with httpx.AsyncClient(trust_env=False, timeout=60) as client:
        for target in (url, unsigned, f"{url}&{COPY_SOURCE}=", f"{url}&{COPY_SOURCE}={source}"):
            for values in ([source], ["", source], [source, ""]):
                response = await client.put(target, headers=[(COPY_SOURCE, v) for v in values])
                assert response.is_client_error
    assert not s3.keys(f"{tmp_path.name}/scratch")
    assert put(url, BAD) == 200


async def test_a_store_that_copies_with_any_url_gets_no_direct_uploads(
    store: BlobStore, direct: DirectTransfers
) -> None:
    with patch("serverlib.blobs.bucket.forbid_copy", lambda url, _: url):
        assert not await direct.upload_url(store, "honest", SHA, SIZE)
