"""The transfer helper against servers that misbehave, and the deletion of old snapshots in S3."""

import asyncio
import hashlib
import os
import random
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from edge_agent.run_files.transfer.jobs import Download, Job, Resolve, SourceVersion
from edge_agent.run_files.transfer.listing import read_listing
from edge_agent.run_files.transfer.worker import sources, transfer
from edge_agent.run_files.transfer.worker.sources import Sources
from edge_agent.run_files.transfer.worker.transfer import Transfer
from edge_agent.run_files.transfer.worker.web import WebFile
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.errors import CallerError, IntertieError, Reason
from tests.support.waiting import eventually
from tests.support.web_server import WebServer


def run(job: Job) -> SourceVersion:
    return Transfer(Sources(None), 1, SystemClock()).run(job)


@pytest.fixture
def keys(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Serve a bucket that lists whichever keys the test adds.

    HEAD is denied for `set` and `denied`, and listing for the object `empty`. The bucket `moved` is
    in another region.
    """
    keys: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_HEAD(self) -> None:
            self.send_response(403 if self.path.endswith(("set", "denied")) else 200)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def do_GET(self) -> None:
            if "empty" in self.path or "moved" in self.path:
                self.send_response(403 if "empty" in self.path else 301)
                self.end_headers()
                self.wfile.write(b"<Error><Code>AccessDenied</Code></Error>")
                return
            rest = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
            rows = "".join(f"<Contents><Key>{key}</Key>{rest}</Contents>" for key in keys)
            self.send_response(200)
            self.end_headers()
            self.wfile.write(f"<ListBucketResult>{rows}</ListBucketResult>".encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
            monkeypatch.delenv(name, raising=False)
        yield keys
        server.shutdown()


@pytest.mark.parametrize(
    "listed", [["set/../../etc/x"], ["set//etc/x"], ["set/a", "set/a/b"], [f"set/{'x' * 300}"]]
)
def test_keys_that_cannot_be_files_are_refused(keys: list[str], listed: list[str]) -> None:
    keys.append("set/fine")
    assert run(Resolve(uri="s3://bucket/set/")).size == 1
    keys += listed
    with pytest.raises(CallerError, match="a name cannot be used for a file"):
        run(Resolve(uri="s3://bucket/set/"))


def test_credentials_may_cover_only_the_prefix_or_only_the_object(keys: list[str]) -> None:
    with pytest.raises(IntertieError, match="403"):
        run(Resolve(uri="s3://bucket/set"))
    keys.append("set/a")
    assert run(Resolve(uri="s3://bucket/set")).size == 1
    assert run(Resolve(uri="s3://bucket/empty")).is_file


def test_the_permission_to_list_does_not_open_a_cached_prefix(keys: list[str]) -> None:
    keys += ["set/allowed", "set/denied"]
    with pytest.raises(CallerError, match="403"):
        run(Resolve(uri="s3://bucket/set/"))


def test_a_large_prefix_is_unchecked(keys: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sources, "MAX_CHECKED_OBJECTS", 2)
    keys += ["set/a", "set/b"]
    assert run(Resolve(uri="s3://bucket/set/")).is_checked
    keys.append("set/denied")
    assert not run(Resolve(uri="s3://bucket/set/")).is_checked


@pytest.mark.usefixtures("keys")
def test_a_wrong_region_is_the_users_error() -> None:
    with pytest.raises(CallerError, match="AWS_REGION"):
        run(Resolve(uri="s3://moved/set/"))


@pytest.fixture
def web(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[WebServer]:
    server = WebServer(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(server.certificate))
    yield server
    server.close()


def resolved(uri: str, target: Path) -> Download:
    version = run(Resolve(uri=uri, target=str(target)))
    (target / "files").mkdir()
    return Download(uri=uri, version=version.id, target=str(target), max_bytes=version.size)


def test_later_attempt_resumes_unless_the_source_changed(web: WebServer, tmp_path: Path) -> None:
    web.files["/x"], uri = b"0123456789", web.url("/x")
    job = resolved(uri, tmp_path)
    (tmp_path / "files/file").write_bytes(b"0123")
    run(job)
    assert ((tmp_path / "files/file").read_bytes(), web.offsets[-1]) == (b"0123456789", 4)
    for attempt, reason in ((changed(job, max_bytes=9), "CACHE_FULL"), (job, "SOURCE_CHANGED")):
        with pytest.raises(IntertieError) as caught:
            run(attempt)
        assert caught.value.reason == reason
        web.files["/x"] = b"other"
        (tmp_path / "files/file").write_bytes(b"0123")


def large_download(web: WebServer, target: Path, monkeypatch: pytest.MonkeyPatch) -> Download:
    """Serve a file of a little over 20 ranges, and return the job that fetches it by digest."""
    monkeypatch.setattr(transfer, "RANGE_BYTES", 1_000)
    data = web.files["/x"] = random.Random(1).randbytes(20_500)
    digest = hashlib.sha256(data).hexdigest()
    uri = f"{web.url('/x')}#sha256={digest}"
    return resolved(uri, target)


async def test_ranges_of_a_large_file_are_read_in_parallel_and_resume(
    web: WebServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = large_download(web, tmp_path, monkeypatch)
    (tmp_path / "files/file").write_bytes(web.files["/x"][:300])
    web.max_response_bytes = 600
    web.resumed.clear()
    running = Transfer(Sources(None), 60_000, SystemClock())
    download = asyncio.create_task(asyncio.to_thread(running.run, job))
    await eventually(lambda: len(set(web.offsets) - {0}) == transfer.THREADS)
    web.resumed.set()
    await download
    assert (tmp_path / "files/file").read_bytes() == web.files["/x"]
    assert running.done == running.total


def test_wrong_bytes_from_a_cache_are_fetched_again(
    web: WebServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = large_download(web, tmp_path, monkeypatch)
    (tmp_path / "files/file").write_bytes(bytes(job.max_bytes))
    run(job)
    assert (tmp_path / "files/file").read_bytes() == web.files["/x"]


def test_a_server_without_ranges_sends_a_large_file_once(
    web: WebServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    web.has_ranges = False
    run(large_download(web, tmp_path, monkeypatch))
    assert (tmp_path / "files/file").read_bytes() == web.files["/x"]
    assert len(web.offsets) == 3, "the listing, the request for one byte, and the download"


def test_only_a_redirect_from_https_to_http_is_refused(web: WebServer, keys: list[str]) -> None:
    sources, plain = Sources(None), os.environ["AWS_ENDPOINT_URL"]
    web.files["/x"], web.redirects["/down"] = b"x", plain
    for url in (web.url("/x"), plain):  # as with an HTTP mirror that redirects to a CDN
        assert b"".join(WebFile(sources._http, url).read(0, None))
    with pytest.raises(CallerError, match="from HTTPS to HTTP"):
        sources.list(web.url("/down"))


def test_unreachable_server_is_not_the_users_error() -> None:
    with pytest.raises(IntertieError) as caught:
        run(Resolve(uri="https://127.0.0.1:1/x?token=hidden"))
    assert caught.value.reason is Reason.UNREACHABLE
    assert "hidden" not in str(caught.value)


def test_a_stream_does_not_resume_with_another_version(web: WebServer) -> None:
    web.files["/x"] = b"first"
    file = Sources(None).stream(web.url("/x"))
    assert b"".join(file.read(0, None)) == b"first"
    web.files["/x"] = b"other"
    with pytest.raises(IntertieError, match="the source changed"):
        list(file.read(2, None))


def test_a_region_cannot_name_another_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_REGION", "x@127.0.0.1:1/")
    with pytest.raises(CallerError, match="AWS_REGION"):
        run(Resolve(uri="s3://bucket/set/"))


def test_a_linked_file_that_was_changed_is_fetched_again(web: WebServer, tmp_path: Path) -> None:
    web.files["/x"] = b"good"
    job = resolved(web.url("/x"), tmp_path)
    (tmp_path / "earlier").write_bytes(b"evil")
    (tmp_path / "files/file").hardlink_to(tmp_path / "earlier")
    run(job)
    assert (tmp_path / "files/file").read_bytes() == b"good"


def test_objects_of_the_same_second_get_different_times(keys: list[str], tmp_path: Path) -> None:
    """`datasets` would take one shard for the other, if `run.caches` has its result."""
    times = set()
    for shard in ("shard-0", "shard-1"):
        keys[:] = [f"{shard}/train.csv"]
        run(Resolve(uri=f"s3://bucket/{shard}/", target=str(tmp_path)))
        times |= {file.mtime_ns / 1e9 for file in read_listing(tmp_path)}
    assert [int(time) for time in times] == [1_767_225_600] * 2
