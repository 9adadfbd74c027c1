"""The transfer helper against stand-ins for Hugging Face and ModelScope."""

import os
import random
import subprocess
import threading
from collections.abc import Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest.mock import Mock

import huggingface_hub
import pytest

from edge_agent.run_files.transfer.jobs import Download, Resolve, SourceVersion
from edge_agent.run_files.transfer.listing import read_listing
from edge_agent.run_files.transfer.worker import hubs, transfer
from edge_agent.run_files.transfer.worker.sources import Sources
from edge_agent.run_files.transfer.worker.transfer import Transfer
from intertie.base.clock import SystemClock
from intertie.base.interfaces import Clock
from intertie.errors import CallerError, IntertieError
from tests.support.hubs import Hub, answer
from tests.support.web_server import WebServer

MODELSCOPE_PYTHON = os.environ.get("INTERTIE_TEST_MODELSCOPE_PYTHON", "")
FILES = {"weights": random.Random(0).randbytes(2_000), "配置/a b+c.json": b"{}"}
Servers = tuple[WebServer, WebServer]
both_hubs = pytest.mark.parametrize("scheme", ["hf", "modelscope"])


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    with (
        closing(WebServer(tmp_path_factory.mktemp("hub"))) as web,
        closing(WebServer(tmp_path_factory.mktemp("cdn"))) as cdn,
    ):
        web.certificate.write_text(web.certificate.read_text() + cdn.certificate.read_text())
        yield web, cdn
        huggingface_hub.close_session()


@pytest.fixture
def hub(servers: Servers, monkeypatch: pytest.MonkeyPatch) -> Hub:
    web, _ = servers
    for server in servers:
        monkeypatch.setattr(server, "respond", server.respond)
    monkeypatch.setenv("SSL_CERT_FILE", str(web.certificate))
    for name in ("HF_ENDPOINT", "MODELSCOPE_ENDPOINT"):
        monkeypatch.setenv(name, web.url(""))
    for name in ("HF_TOKEN", "MODELSCOPE_API_TOKEN"):
        monkeypatch.setenv(name, "secret")
    monkeypatch.setattr(transfer, "RANGE_BYTES", 100)
    hub = Hub(web)
    hub.token = "secret"
    hub.commit("team/model", FILES)
    return hub


def files_in(root: Path) -> dict[str, bytes]:
    return {str(p.relative_to(root)): p.read_bytes() for p in root.rglob("*") if p.is_file()}


def fetch(uri: str, target: Path, clock: Clock | None = None) -> dict[str, bytes]:
    helper = Transfer(Sources(None), 60_000 if clock else 1, clock or SystemClock())
    version = helper.run(Resolve(uri=uri, target=str(target)))
    helper.run(Download(uri=uri, version=version.id, target=str(target), max_bytes=1 << 20))
    return files_in(target / "files")


@both_hubs
def test_ranges_go_to_the_cdn_without_the_token(
    hub: Hub, servers: Servers, tmp_path: Path, scheme: str
) -> None:
    cdn = hub.cdn = servers[1]
    respond = cdn.respond
    seen: list[str] = []

    def expire_once(request: BaseHTTPRequestHandler) -> None:
        seen.append(str(request.headers))
        if "=1000-" in str(request.headers) and sum("=1000-" in each for each in seen) == 1:
            answer(request, 403, {})
        else:
            respond(request)

    cdn.respond = expire_once
    assert fetch(f"{scheme}://team/model", tmp_path) == FILES
    assert len(hub.take_downloads()) == len(FILES) + 2, "one checks access, and one renews the URL"
    assert len(seen) > 20
    assert "secret" not in "".join(seen)


def test_a_file_that_the_cdn_sends_only_in_ranges(
    hub: Hub, servers: Servers, tmp_path: Path
) -> None:
    cdn = hub.cdn = servers[1]
    respond = cdn.respond

    def refuse_whole_file(request: BaseHTTPRequestHandler) -> None:
        if "Range" in request.headers:
            respond(request)
        else:
            answer(request, 400, {})

    cdn.respond = refuse_whole_file
    hub.commit("team/large", {"weights": FILES["weights"]})
    assert fetch("hf://team/large", tmp_path) == {"weights": FILES["weights"]}


def test_a_hub_without_a_cdn_sends_a_file_in_one_response(hub: Hub, tmp_path: Path) -> None:
    assert fetch("hf://team/model", tmp_path) == FILES
    assert len(hub.take_downloads()) == len(FILES) + 2


@pytest.mark.parametrize(
    ("path", "headers", "max_requests"),
    [
        ("/api/", {"RateLimit": '"api";r=0;t=300'}, 1),
        ("/resolve/", {"Retry-After": "300"}, 1),
        ("/", {}, 20),
    ],
)
def test_a_rate_limit_is_waited_out_but_not_for_ever(
    hub: Hub,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    path: str,
    headers: dict[str, str],
    max_requests: int,
) -> None:
    waits_s: list[float] = []
    monkeypatch.setattr(transfer, "time", Mock(sleep=waits_s.append))
    clock = Mock(now=lambda: Mock(boot_ns=round(sum(waits_s) * 1e9)))
    respond = hub.web.respond
    ends_s = 300

    def limit(request: BaseHTTPRequestHandler) -> None:
        if path in request.path and sum(waits_s) < ends_s:
            answer(request, 429, headers)
        else:
            respond(request)

    hub.web.respond = limit
    assert fetch("hf://team/model", tmp_path, clock) == FILES
    assert 1 <= len(waits_s) <= max_requests
    waits_s.clear()
    ends_s = 3_600
    with pytest.raises(IntertieError, match=r"429.*rate limit"):
        fetch("hf://team/model", tmp_path, clock)
    assert sum(waits_s) == pytest.approx(600)


@pytest.mark.parametrize(
    ("uri", "cause"),
    [
        ("hf://team/model", "is gated.*HF_TOKEN"),
        ("hf://team/absent", "missing or private"),
        ("modelscope://team/model", "403.*run.secrets"),
        ("modelscope://team/absent", "missing or private"),
    ],
)
def test_a_refusal_names_its_cause_before_any_cache_is_used(hub: Hub, uri: str, cause: str) -> None:
    hub.token = "another"
    with pytest.raises(CallerError, match=cause):
        Transfer(Sources(None), 1, SystemClock()).run(Resolve(uri=uri))


def test_a_large_repository_has_the_files_that_the_hubs_client_lists(
    hub: Hub, tmp_path: Path
) -> None:
    files = {f"part/{i:04}": b"x" for i in range(2_500)}
    commit = hub.commit("team/large", files)
    client = huggingface_hub.HfApi(hub.web.url(""))
    tree = client.list_repo_tree("team/large", revision=commit, recursive=True)
    assert {each.path for each in tree} == {"part", *files}

    job = Resolve(uri="hf://team/large", target=str(tmp_path))
    Transfer(Sources(None), 1, SystemClock()).run(job)
    assert [file.name for file in read_listing(tmp_path)] == list(files)


def resolve(uri: str, pin: str = "") -> SourceVersion:
    return Transfer(Sources(None), 1, SystemClock()).run(Resolve(uri=uri, pin=pin))


def test_a_pin_gives_its_commit_while_the_hub_has_it(hub: Hub) -> None:
    first = resolve("hf://team/model")
    newest = hub.commit("team/model", {"weights": b"new"})
    assert resolve("hf://team/model", first.pin) == first
    assert resolve("hf://team/model", "f" * 40).pin == newest


def test_a_pin_of_modelscope_covers_only_the_selected_files(hub: Hub) -> None:
    uri = "modelscope://team/model/weights"
    pin = resolve(uri).pin
    hub.commit("team/model", {**FILES, "README.md": b"new"})
    assert resolve(uri, pin).pin == pin
    hub.commit("team/model", {"weights": b"new"})
    assert resolve(uri, pin).pin != pin


def test_a_listing_fails_if_a_later_page_does(hub: Hub) -> None:
    hub.commit("team/large", {f"{i}": b"x" for i in range(1_500)})
    respond = hub.web.respond

    def fail_later_pages(request: BaseHTTPRequestHandler) -> None:
        if "cursor" in request.path:
            answer(request, 500, {})
        else:
            respond(request)

    hub.web.respond = fail_later_pages
    with pytest.raises(IntertieError, match="answered 500"):
        Transfer(Sources(None), 1, SystemClock()).run(Resolve(uri="hf://team/large"))


@pytest.mark.usefixtures("hub")
def test_a_listing_of_modelscope_is_never_cut_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hubs, "PAGE_ENTRIES", 1)
    assert fetch("modelscope://datasets/team/model", tmp_path) == FILES
    monkeypatch.setattr(hubs, "MAX_MODEL_ENTRIES", 4)
    assert fetch("modelscope://team/model", tmp_path) == FILES
    monkeypatch.setattr(hubs, "MAX_MODEL_ENTRIES", 3)
    with pytest.raises(CallerError, match="3 or more entries"):
        fetch("modelscope://team/model", tmp_path)


@pytest.mark.heavy
@pytest.mark.skipif(not MODELSCOPE_PYTHON, reason="needs a Python that has modelscope")
@pytest.mark.parametrize(
    ("kind", "is_pinned"), [("model", False), ("model", True), ("dataset", False)]
)
def test_the_client_of_modelscope_gets_the_same_files(
    hub: Hub, tmp_path: Path, kind: str, is_pinned: bool
) -> None:
    revision = hub.commit("team/model", FILES) if is_pinned else "master"
    options = f"revision='{revision}', repo_type='{kind}', local_dir='own'"
    call = f"snapshot_download('team/model', {options})"
    env = {**os.environ, "HOME": str(tmp_path), "REQUESTS_CA_BUNDLE": str(hub.web.certificate)}
    command = [MODELSCOPE_PYTHON, "-c", f"import modelscope; modelscope.{call}"]
    subprocess.run(command, cwd=tmp_path, env=env, check=True)
    own = {name: data for name, data in files_in(tmp_path / "own").items() if name[0] != "."}
    assert own == fetch(f"modelscope://{kind}s/team/model@{revision}", tmp_path) == FILES


@pytest.mark.heavy
@pytest.mark.skipif(not MODELSCOPE_PYTHON, reason="needs a Python that has modelscope")
def test_the_client_of_modelscope_follows_a_redirect_to_http(hub: Hub, tmp_path: Path) -> None:
    """So it does not list or download for us (docs/internals/adr/0078-hubs.md)."""
    respond, received = hub.web.respond, []

    class Plain(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            received.append(self.path)
            respond(self)

    env = {**os.environ, "HOME": str(tmp_path), "REQUESTS_CA_BUNDLE": str(hub.web.certificate)}
    code = "import modelscope; modelscope.snapshot_download('team/model', revision='master')"
    with ThreadingHTTPServer(("127.0.0.1", 0), Plain) as plain:
        threading.Thread(target=plain.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{plain.server_port}"
        hub.web.respond = lambda request: answer(request, 302, {"Location": url + request.path})
        subprocess.run([MODELSCOPE_PYTHON, "-c", code], cwd=tmp_path, env=env, check=False)
        plain.shutdown()

    assert any("/repo/files" in path for path in received)
    assert any("FilePath" in path for path in received)
    with pytest.raises(IntertieError, match="from HTTPS to HTTP"):
        resolve("modelscope://team/model")
