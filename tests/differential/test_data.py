"""A task gets the same files from a URI as the AWS client or curl does, or it fails at once.

moto's server has flat keys, like Amazon S3. Each refusal is in docs/reference/differences.md.
"""

import asyncio
import gzip
import hashlib
import os
import random
import subprocess
from collections.abc import AsyncIterator, Iterator, Mapping
from dataclasses import dataclass, field, replace
from email.utils import formatdate
from functools import partial
from http.server import BaseHTTPRequestHandler
from itertools import count
from pathlib import Path
from urllib.parse import quote

import httpx
import pytest

from devcluster.ports import free_ports
from edge_agent.run_files.transfer.worker.transfer import RANGE_BYTES
from intertie.model.spec import DataItem
from intertie.model.states import FailureClass, TaskState
from tests.support.cluster import RealCluster, User, connect, make_cluster
from tests.support.waiting import eventually_sync
from tests.support.web_server import WebServer
from tools.environment import AWS_VENV

AWS_PYTHON = str(AWS_VENV / "bin" / "python")
DESCRIBE = "find -L data/x -type d -print -o -exec sha256sum {} + | LC_ALL=C sort"
BODY = random.Random(0).randbytes(100_000)
ARCHIVE = gzip.compress(BODY, mtime=0)
LARGE = RANGE_BYTES // len(BODY) + 1
"""A file of this many bodies is read in ranges."""
GZIP = {"Content-Encoding": "gzip"}
FAST = {"markers", "gzip-digest", "mirrors"}
BAD_NAME = "Rename it"


@dataclass(frozen=True)
class BucketCase:
    """The objects of a bucket, and the key or prefix to fetch."""

    objects: Mapping[str, bytes]
    key: str = "k/"
    headers: Mapping[str, str] = field(default_factory=dict)
    refusal: str = ""
    reference_fails: bool = False


def named(*names: str) -> dict[str, bytes]:
    """Return objects below `k/`. A name that ends in a slash is a directory marker."""
    return {f"k/{name}": b"" if name.endswith("/") else name.encode() for name in names}


BUCKETS = {
    "markers": BucketCase(named("train/", "train/cats/1.jpg", "train/dogs/") | {"k/_SUCCESS": b""}),
    "marker-at-each-level": BucketCase({"k/": b""} | named("a/", "a/b/", "a/b/c")),
    "nested-empty-markers": BucketCase(named("a/", "a/b/c/", "x")),
    "marker-beside-file": BucketCase(named("a", "a/", "b/") | {"k/b": b""}),
    "hadoop-markers": BucketCase(named("a/part-0") | {"k/a_$folder$": b""}),
    "no-slash": BucketCase({"k/": b"", "k2/b": b"b", "k.txt": b"c"} | named("a"), "k"),
    "whole-bucket": BucketCase({"top": b"t", "k/": b""} | named("a/b"), ""),
    "object-beside-prefix": BucketCase({"k": b"k"} | named("a"), "k"),
    "prefix-beside-object": BucketCase({"k": b"k"} | named("a")),
    "repeated-prefix": BucketCase(named("k/k")),
    "empty-object": BucketCase({"k": b""}, "k"),
    "punctuation": BucketCase(named("a b", "a+b", "a&b<c>", "a#b?c", "[a]*{b}~", "a\\b", ".a")),
    "outer-spaces": BucketCase(named(" a", "b ", "c /d")),
    "percent": BucketCase(named("t=10%3A00/a", "a%2Fb", "100%", "%2E%2E/a")),
    "unicode": BucketCase(named("数据/猫", "\u00e9", "e\u0301", "A", "a")),
    "punctuation-in-prefix": BucketCase(named("a b+%20#猫/x"), "k/a b+%20#猫/"),
    "punctuation-in-object": BucketCase(named("a b+%20#?猫"), "k/a b+%20#?猫"),
    "two-pages": BucketCase(named(*map(str, range(1_001)))),
    "gzip-encoding": BucketCase({"k/a.gz": ARCHIVE}, "k/a.gz", GZIP),
    "double-slash": BucketCase(named("a//b"), refusal=BAD_NAME),
    "control-character": BucketCase(named("a\tb"), refusal=BAD_NAME),
    "file-and-directory": BucketCase(named("a", "a/b"), refusal=BAD_NAME, reference_fails=True),
    "no-objects": BucketCase(named("a"), "other/", refusal="no such file"),
    "archived": BucketCase(
        named("a"), "k/a", {"x-amz-storage-class": "GLACIER"}, "Restore", reference_fails=True
    ),
}


@dataclass(frozen=True)
class WebCase:
    """How a server sends a file. Header values and `redirect` may contain these placeholders.

    `{n}` and `{now}` change with each request, and `{path}` is the requested path.
    """

    headers: Mapping[str, str] = field(default_factory=lambda: {"ETag": '"1"'})
    body: bytes = BODY
    repeat: int = 1
    status: int = 200
    redirect: str = ""
    hops: int = 1
    digest: bool = False
    login: str = ""
    framing: str = "length"
    max_range_bytes: int = 1 << 40
    """0 if the server ignores `Range`."""
    break_after_bytes: int = 1 << 40
    refusal: str = ""


MIRRORS = WebCase({"ETag": '"{path}"'}, redirect="mirror-{n}")
URLS = {
    "plain": WebCase(),
    "empty": WebCase(body=b""),
    "no-validator": WebCase({}),
    "weak-etag": WebCase({"ETag": 'W/"1"'}),
    "chunked": WebCase(framing="chunked"),
    "no-length": WebCase(framing="close"),
    "gzip": WebCase(GZIP, ARCHIVE),
    "gzip-digest": WebCase(GZIP, ARCHIVE, digest=True),
    "gzip-large": WebCase(GZIP | {"ETag": '"1"'}, ARCHIVE, LARGE),
    "false-encoding": WebCase(GZIP),
    "mirrors": MIRRORS,
    "mirrors-large": replace(MIRRORS, repeat=LARGE),
    "mirrors-large-digest": replace(MIRRORS, repeat=LARGE, digest=True),
    "mirrors-break-off": replace(MIRRORS, break_after_bytes=40_000),
    "changing-etag": WebCase({"ETag": '"{n}"'}),
    "modified-now": WebCase({"Last-Modified": "{now}"}),
    "signed-redirect": WebCase(redirect="file?signature=a%2F{n}"),
    "space-in-redirect": WebCase(redirect="a b"),
    "many-redirects": WebCase(redirect="x", hops=30),
    "password": WebCase(login="ann:p%40ss@", redirect="x"),
    "break-off": WebCase(break_after_bytes=40_000),
    "no-ranges": WebCase(repeat=LARGE, max_range_bytes=0),
    "short-ranges": WebCase(repeat=LARGE, max_range_bytes=RANGE_BYTES // 2),
    "redirect-loop": WebCase(redirect="x", hops=1_000, refusal="loop"),
    "not-found": WebCase(status=404, refusal="404"),
    "forbidden": WebCase(status=403, refusal="403"),
}


def respond(case: WebCase, numbers: Iterator[int], request: BaseHTTPRequestHandler) -> None:
    n = next(numbers)
    values = {"n": n, "now": formatdate(n, usegmt=True), "path": request.path}
    headers = {name: value.format(**values) for name, value in case.headers.items()}
    status = case.status
    body = case.body * case.repeat
    if case.login and request.headers["Authorization"] != "Basic YW5uOnBAc3M=":
        status = 401
    elif case.redirect and request.path.count("/") <= case.hops:
        status = 302
        headers = {"Location": f"{request.path}/{case.redirect.format(**values)}"}
        body = b""
    elif case.max_range_bytes and "Range" in request.headers:
        first, last = request.headers["Range"].removeprefix("bytes=").split("-")
        end = min(int(last) + 1 if last else len(body), int(first) + case.max_range_bytes)
        status = 206
        headers["Content-Range"] = f"bytes {first}-{end - 1}/{len(body)}"
        body = body[int(first) : end]
    if case.framing == "length":
        headers["Content-Length"] = str(len(body))
    elif case.framing == "chunked":
        headers["Transfer-Encoding"] = "chunked"
        body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
    request.protocol_version = "HTTP/1.1"
    request.send_response(status)
    for name, value in (headers | {"Connection": "close"}).items():
        request.send_header(name, value)
    request.end_headers()
    request.wfile.write(body[: case.break_after_bytes])


@pytest.fixture(scope="module")
def web(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WebServer]:
    server = WebServer(tmp_path_factory.mktemp("web"))
    yield server
    server.close()


@pytest.fixture(scope="module")
def s3() -> Iterator[httpx.Client]:
    """Run moto's server, which does not check signatures."""
    (port,) = free_ports(1)
    command = [AWS_PYTHON, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port)]
    headers = {"Content-Type": "application/octet-stream"}
    with (
        subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server,
        httpx.Client(
            base_url=f"http://127.0.0.1:{port}", headers=headers, timeout=60, trust_env=False
        ) as client,
    ):

        def is_ready() -> bool:
            if server.poll() is not None:
                raise RuntimeError("moto's server has exited")
            try:
                return client.get("/").is_success
            except httpx.TransportError:
                return False

        try:
            eventually_sync(is_ready, 60, what="moto's server")
            yield client
        finally:
            server.kill()


@pytest.fixture(scope="module")
def cluster(web: WebServer, s3: httpx.Client) -> Iterator[RealCluster]:
    cluster = make_cluster(agents=1)
    certificate = cluster.layout.root / "web.pem"
    certificate.write_bytes(web.certificate.read_bytes())
    cluster.change(
        "agent-1",
        "sandbox",
        allow_egress=[web.address, s3.base_url.netloc.decode()],
        host_paths=[str(certificate)],
        env={"SSL_CERT_FILE": str(certificate)},
    )
    try:
        cluster.up(cluster.agents)
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def user(cluster: RealCluster) -> AsyncIterator[User]:
    async with connect(cluster) as user:
        yield user


def run_reference(command: list[str], home: Path, env: Mapping[str, str]) -> bytes | None:
    """Run a tool that writes `data/x`, and describe the result. Return None if the tool fails."""
    (home / "data").mkdir(exist_ok=True)
    env = {"PATH": os.environ["PATH"], "HOME": str(home), "LC_ALL": "C.UTF-8", **env}
    if subprocess.run(command, cwd=home, env=env, check=False, timeout=120).returncode:
        return None
    return subprocess.check_output(["sh", "-c", DESCRIBE], cwd=home)


async def check_task(
    user: User, uri: str, env: Mapping[str, str], expected: bytes | None, refusal: str
) -> None:
    data = (DataItem(name="x", uri=uri),)
    task = await user.wait(await user.submit(DESCRIBE, data=data, env=env, attempts=1), 120)
    if refusal:
        assert (task.state, task.failure_class) == (TaskState.FAILED, FailureClass.USER), (
            task.message
        )
        assert refusal in task.message
        assert task.exit_code is None, "the command never started"
    else:
        assert task.state is TaskState.SUCCEEDED, task.message
        assert expected
        assert await user.logs(task) == expected


def names_of(cases: Mapping[str, object]) -> list[object]:
    return [name if name in FAST else pytest.param(name, marks=pytest.mark.heavy) for name in cases]


def fill_bucket(s3: httpx.Client, name: str) -> None:
    case = BUCKETS[name]
    s3.put(f"/{name}").raise_for_status()
    for key, content in case.objects.items():
        s3.put(f"/{name}/{quote(key)}", content=content, headers=case.headers).raise_for_status()


@pytest.mark.parametrize("name", names_of(BUCKETS))
async def test_s3_gives_the_files_of_the_aws_client(
    user: User, s3: httpx.Client, tmp_path: Path, name: str
) -> None:
    case = BUCKETS[name]
    fill_bucket(s3, name)
    uri = f"s3://{name}/{case.key}"
    env = {
        "AWS_ENDPOINT_URL": str(s3.base_url),
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
    }
    command = [AWS_PYTHON, "-m", "awscli", "s3", "cp", "--only-show-errors", uri, "data/x"]
    if case.key.endswith("/") or case.key not in case.objects:
        command.append("--recursive")
    expected = await asyncio.to_thread(run_reference, command, tmp_path, env)
    assert (expected is None) == case.reference_fails
    await check_task(user, uri, env, expected, case.refusal)


@pytest.mark.parametrize("name", names_of(URLS))
async def test_https_gives_the_file_of_curl(
    user: User, web: WebServer, tmp_path: Path, name: str
) -> None:
    case = URLS[name]
    web.respond = partial(respond, case, count())
    uri = f"https://{case.login}{web.address}/{name}"
    if case.digest:
        uri += f"#sha256={hashlib.sha256(case.body * case.repeat).hexdigest()}"
    command = ["curl", "-fsSL", "-C-", "--cacert", str(web.certificate), "-o", "data/x", uri]
    expected = None
    for _ in range(1 + len(case.body) // case.break_after_bytes):
        expected = await asyncio.to_thread(run_reference, command, tmp_path, {})
    assert (expected is None) == bool(case.refusal)
    await check_task(user, uri, {}, expected, case.refusal)
