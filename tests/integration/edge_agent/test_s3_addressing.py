"""Every user of S3 works with a server that wants the bucket in the host name."""

import os
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import httpx
import obstore
import pytest

from devcluster.ports import free_ports
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.spec import DataItem
from intertie.tree.s3 import ADDRESSING_STYLE, open_bucket
from serverlib.blobs.archive import Archive
from serverlib.blobs.store import BlobStore
from serverlib.store.backup.locations import BackupDirectory
from tests.support.edge_agent_harness import Site
from tests.support.s3_server import BUCKET, DOMAIN, S3Server

ENDPOINTS = ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"]


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with S3Server(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.mark.parametrize("variable", ENDPOINTS)
@pytest.mark.parametrize(
    ("endpoint", "style", "expected"),
    [
        ("oss-cn-hangzhou.aliyuncs.com/", "", "data.oss-cn-hangzhou.aliyuncs.com"),
        ("obs.cn-north-4.myhuaweicloud.com", "auto", "data.obs.cn-north-4.myhuaweicloud.com"),
        ("COS.ap-beijing.MyQcloud.com:443", "", "data.cos.ap-beijing.myqcloud.com"),
        ("cos.ap-beijing.myqcloud.com", "path", "cos.ap-beijing.myqcloud.com/data"),
        ("notaliyuncs.com", "", "notaliyuncs.com/data"),
        ("minio:9000", "virtual", "data.minio:9000"),
    ],
)
def test_the_style_follows_the_provider_unless_it_is_set(
    monkeypatch: pytest.MonkeyPatch, variable: str, endpoint: str, style: str, expected: str
) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "key")
    monkeypatch.setenv(variable, f"https://{endpoint}")
    monkeypatch.setenv(ADDRESSING_STYLE, style)
    url = obstore.sign(open_bucket("data", os.environ), "GET", "a", timedelta(minutes=1))
    assert url.startswith(f"https://{expected}/a?")


@pytest.mark.parametrize(
    ("bucket", "host", "style"),
    [("data", "s3.corp", "dns"), ("data", "10.0.0.1", "virtual"), ("A_b", "s3.corp", "virtual")],
)
def test_an_impossible_style_names_the_variable(bucket: str, host: str, style: str) -> None:
    with pytest.raises(IntertieError, match=ADDRESSING_STYLE):
        open_bucket(bucket, {"AWS_ENDPOINT_URL": f"http://{host}", ADDRESSING_STYLE: style})


@pytest.mark.heavy
async def test_blobs_archives_and_backups(
    s3: S3Server, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (port,) = free_ports(1)
    with s3.virtual_hosted(port) as env:
        proxy = dict.fromkeys(("HTTP_PROXY", "http_proxy"), f"http://127.0.0.1:{port}")
        for name, value in (env | proxy).items():
            monkeypatch.setenv(name, value)
        blobs = BlobStore(s3.uri("blobs"), staging=tmp_path)
        sha256 = await blobs.put(b"blob")
        assert await blobs.get(sha256, 4) == b"blob"
        assert blobs.bucket is not None
        url, headers = blobs.bucket.sign_scratch("new", sha256, 4, timedelta(minutes=5), {})
        async with httpx.AsyncClient(timeout=60) as client:
            await client.put(url, headers=headers, content=b"blob")
        assert blobs.bucket.scratch_size("new") == 4

        await Archive(s3.uri("archive")).put([("day", b"records")])
        assert s3.get("archive/day") == b"records"

        backups = BackupDirectory(s3.uri("backups"))
        backups.put(Path(__file__), "one.tar")
        assert backups.names() == ["one.tar"]
        monkeypatch.delenv(ADDRESSING_STYLE)
        with pytest.raises(IntertieError, match="403"):
            backups.names()


@pytest.mark.heavy
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give an agent its own /etc/hosts")
async def test_a_task_copies_and_mounts(s3: S3Server, site: Site, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    s3.put("set/a b", b"text\n")
    hosts = tmp_path / "hosts"
    hosts.write_text(f"127.0.0.1 localhost {BUCKET}.{DOMAIN}\n")
    agent = site.agent(sandbox__mode="required", sandbox__allow_egress=[f"127.0.0.1:{port}"])
    agent.spawn(["unshare", "-m", "sh", "-c", 'mount -B "$0" /etc/hosts && exec "$@"', str(hosts)])
    await site.region.attached("n1")
    data = (
        DataItem(name="copied", uri=s3.uri("set/")),
        DataItem(name="mounted", uri=s3.uri("set/"), mode="mount"),
    )
    with s3.virtual_hosted(port) as env:
        command = site.command("cat data/copied/* data/mounted/*", shell=True, env=env)
        command = changed(command, data=data, memory=256 << 20, disk=8 << 20, cpu=1_000)
        site.region.send("n1", command)
        end = await site.region.ended(command)
        assert end.exit_code == 0, end
        assert await site.output(command) == b"text\ntext\n"

        async with obstore.open_writer_async(s3.store, "set/a b") as upload:
            await upload.write(bytes(48 << 20))
            command = changed(site.command("true", shell=True, env=env), data=data[1:])
            site.region.send("n1", command)
            assert "unfinished multipart upload" in str(await site.region.ended(command))
