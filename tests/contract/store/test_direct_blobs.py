"""What hostile nodes and regions can do with the URLs of a real data server and real S3 stores."""

import asyncio
import hashlib
import os
import socket
import tarfile
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import AsyncMock, Mock, patch

import httpx
import pytest

from bench.processes import peak_mib
from edge_agent.run_files.transfer.direct import DirectStore
from edge_agent.supervisor.machine.procfs import children
from intertie.api.federation.v1.blob_service_pb2 import AcceptedUrls, BlobUrl
from intertie.base.values import changed
from intertie.identity.load import IdentityDirectory
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.site_network import SiteNetwork
from serverlib.blobs.data_server.process import DataServer
from serverlib.blobs.direct import MAX_UNCOMMITTED, DirectTransfers
from serverlib.blobs.http_client import BlobRequestError, data_server_route, mutual_tls
from serverlib.blobs.store import BlobStore
from serverlib.blobs.upload_urls import COPY_SOURCE
from tests.support.pki import FederationPki, federation_pki
from tests.support.s3_server import MinioServer, S3Server
from tests.support.waiting import eventually

GOOD, BAD = b"g" * 100_000, b"b" * 100_000
SHA, SIZE = hashlib.sha256(GOOD).hexdigest(), len(GOOD)
ANY = AcceptedUrls(store=True, data_server=True)
SCHEDULER, N1, N2 = "eu:scheduler", "eu:node/n1", "eu:node/n2"


@dataclass
class Served:
    """The blobs of one project, and their server."""

    pki: FederationPki
    store: BlobStore
    direct: DirectTransfers
    cleanup: ExitStack

    def identity(self, name: str) -> IdentityDirectory:
        return IdentityDirectory(self.pki.directory(name), self.pki.trust_domain)

    def peer(self, name: str) -> str:
        return str(self.identity(name).current.identity)

    @property
    def name(self) -> str:
        return f"scheduler.{self.peer(SCHEDULER).split('/')[2]}"

    def node(self, name: str = N1) -> DirectStore:
        client = DirectStore(self.identity(name), "127.0.0.1:1", self.name, SiteNetwork)
        self.cleanup.callback(client.close)
        return client

    async def upload_url(self, sha256: str = SHA) -> BlobUrl:
        url = await self.direct.upload_url("lease", self.peer(N1), sha256, SIZE, ANY)
        assert url is not None
        return url

    async def read_url(self, name: str = N1, sha256: str = SHA, size: int = SIZE) -> BlobUrl:
        url = await self.direct.read_url(self.store, self.peer(name), sha256, size, ANY)
        assert url is not None
        return url

    async def read(self, url: BlobUrl, name: str = N1, offset: int = 0) -> bytes:
        return b"".join([data async for data in self.node(name).get(url, offset, SIZE)])

    async def commit(self, owner: str = "lease") -> bool:
        return await self.direct.commit(self.store, owner, SHA, SIZE, AsyncMock())


@asynccontextmanager
async def serve(root: str, directory: Path) -> AsyncIterator[Served]:
    pki = federation_pki(directory / "pki", regions=["eu"])
    store = BlobStore(root, staging=directory / "staging")
    server = DataServer(store, IdentityDirectory(pki.directory(SCHEDULER), pki.trust_domain))
    server.listen(["127.0.0.1"], 0)
    try:
        with ExitStack() as cleanup:
            yield Served(pki, store.of("lab"), DirectTransfers(store, server, Mock()), cleanup)
    finally:
        await server.stop()


@pytest.fixture
async def local(tmp_path: Path) -> AsyncIterator[Served]:
    async with serve(str(tmp_path / "root"), tmp_path) as served:
        yield served


async def check_uploads(served: Served) -> BlobUrl:
    """Store `GOOD` after attempts with other content, and return its used URL."""
    node = served.node()
    for wrong in (BAD, GOOD + b"!", GOOD[:-1]):
        with pytest.raises(BlobRequestError):
            await node.put(await served.upload_url(), wrong)
        assert not await served.commit()
    url = await served.upload_url()
    await node.put(url, GOOD)
    assert not await served.commit("another lease")
    assert await served.commit()
    for target in (url, await served.read_url()):
        with pytest.raises(BlobRequestError):
            await node.put(target, BAD)
    assert await served.read(await served.read_url(), offset=5) == GOOD[5:]
    return url


async def test_a_url_serves_one_caller_and_one_content_for_a_short_time(local: Served) -> None:
    used = await check_uploads(local)
    with pytest.raises(BlobRequestError):
        await local.node().put(used, GOOD)
    url = await local.read_url()
    altered = BlobUrl(port=url.port, path=url.path[:40] + url.path[40:].swapcase())
    with patch("serverlib.blobs.data_server.process.URL_LIFETIME_S", -1):
        expired = await local.read_url()
    for refused, caller in ((url, N2), (altered, N1), (expired, N1), (used, N1)):
        with pytest.raises(BlobRequestError, match="403"):
            await local.read(refused, caller)

    for number in range(MAX_UNCOMMITTED + 3):
        await local.upload_url(f"{number:064x}")
    await eventually(lambda: len(list(local.store.staging.iterdir())) == MAX_UNCOMMITTED)
    local.direct.discard_uploads("lease")
    await eventually(lambda: not any(local.store.staging.iterdir()))


async def test_a_fetch_takes_only_the_right_content_from_the_right_region(local: Served) -> None:
    trust_pem = local.identity(SCHEDULER).current.region_trust_pem.decode()
    route = data_server_route("127.0.0.1:1", local.direct.server.port, local.name, trust_pem)
    good, bad = [await local.read_url(SCHEDULER, await local.store.put(b)) for b in (GOOD, BAD)]
    for source, why in (
        ((changed(route, server_name="another.example"), good.path), "certificate"),
        ((changed(route, port=1 << 20), good.path), "127.0.0.1"),
        ((route, "/ HTTP/1.1\r\n\r\nGET /admin"), "InvalidURL"),
        ((route, bad.path), "does not match"),
    ):
        with pytest.raises(BlobRequestError, match=why):
            await local.direct.fetch("lease", SHA, SIZE, source, Mock())
        assert not await local.commit()
    await local.direct.fetch("lease", SHA, SIZE, (route, good.path), Mock())
    assert await local.commit()


@pytest.mark.heavy
async def test_a_thousand_slow_readers_do_not_stop_another_node(local: Served) -> None:
    url = await local.read_url(N2, await local.store.put(bytes(CHUNK_BYTES)), CHUNK_BYTES)
    own = local.identity(N2).current
    tls = mutual_tls(own.key_pem + own.cert_pem, own.region_trust_pem.decode(), is_server=False)
    name = local.name

    def connect_all() -> None:
        for _ in range(1000):
            with suppress(OSError), socket.create_connection(("127.0.0.1", url.port)) as plain:
                reader = local.cleanup.enter_context(tls.wrap_socket(plain, server_hostname=name))
                reader.sendall(f"GET {url.path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())

    await asyncio.to_thread(connect_all)
    await check_uploads(local)
    assert max(map(peak_mib, children(local.direct.server.pid))) < 300


@pytest.mark.heavy
@pytest.mark.parametrize("kind", [S3Server, MinioServer])
async def test_only_verified_content_enters_an_s3_store(
    kind: type[S3Server], tmp_path: Path
) -> None:
    with kind(tmp_path / "s3") as s3, patch.dict(os.environ, s3.env):
        async with serve(s3.uri("blobs"), tmp_path) as served:
            if not (await check_uploads(served)).store_url:
                assert kind is not MinioServer, "it verifies checksums"
                return
            source = httpx.URL((await served.read_url()).store_url).path
            url = await served.upload_url("0" * 64)
            async with httpx.AsyncClient(trust_env=False, timeout=60) as client:
                for target in (url.store_url, f"{url.store_url}&{COPY_SOURCE}={source}"):
                    for values in ([], [source], ["", source], [source, ""]):
                        headers = [each for each in url.headers.items() if each[0] != COPY_SOURCE]
                        headers += [(COPY_SOURCE, value) for value in values]
                        with suppress(httpx.TransportError):
                            await client.put(target, headers=headers, content=GOOD)
                # MinIO would unpack such an upload to the keys that it names.
                archive = tarfile.TarInfo("blobs/scratch/planted").tobuf().ljust(SIZE, b"\0")
                url = await served.upload_url(hashlib.sha256(archive).hexdigest())
                extract = {**url.headers, "X-Amz-Meta-Snowball-Auto-Extract": "true"}
                with suppress(httpx.TransportError):
                    await client.put(url.store_url, headers=extract, content=archive)
            await eventually(lambda: not s3.keys("blobs/scratch"))
