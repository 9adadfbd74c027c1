"""Our requests to Hugging Face beside those of its own client.

The first tests show why that client does not download for us (docs/internals/adr/0078-hubs.md). If
one fails after an upgrade, the decision may be out of date.
"""

import hashlib
import os
from collections.abc import Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import huggingface_hub
import pytest
from huggingface_hub import constants

from edge_agent.run_files.transfer.jobs import Download, Resolve
from edge_agent.run_files.transfer.worker.sources import Sources
from edge_agent.run_files.transfer.worker.transfer import Transfer
from intertie.base.clock import SystemClock
from tests.support.hubs import answer
from tests.support.web_server import WebServer

pytestmark = pytest.mark.heavy

REAL_MODEL = os.environ.get("INTERTIE_TEST_HUB_MODEL", "")


@pytest.fixture
def servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[WebServer]]:
    for name in ("hub", "other"):
        (tmp_path / name).mkdir()
    with (
        closing(WebServer(tmp_path / "hub")) as hub,
        closing(WebServer(tmp_path / "other")) as other,
    ):
        hub.certificate.write_text(hub.certificate.read_text() + other.certificate.read_text())
        monkeypatch.setenv("SSL_CERT_FILE", str(hub.certificate))
        for setting in ("HF_HUB_ETAG_TIMEOUT", "HF_HUB_DOWNLOAD_TIMEOUT"):
            monkeypatch.setattr(constants, setting, 30)  # Not the environment's.
        huggingface_hub.close_session()
        yield [hub, other]
        huggingface_hub.close_session()


def serve_file(hub: WebServer, announced: bytes, sent: bytes) -> None:
    def respond(request: BaseHTTPRequestHandler) -> None:
        headers = {
            "X-Repo-Commit": "c" * 40,
            "X-Linked-Etag": hashlib.sha256(announced).hexdigest(),
            "X-Linked-Size": str(len(announced)),
        }
        answer(request, 200, headers, sent if request.command == "GET" else b"")

    hub.respond = respond


def download(hub: WebServer, cache: Path) -> Path:
    return Path(huggingface_hub.hf_hub_download("a/b", "w", endpoint=hub.url(""), cache_dir=cache))


def test_the_client_accepts_a_file_with_another_digest(
    servers: list[WebServer], tmp_path: Path
) -> None:
    serve_file(servers[0], b"right", b"wrong")

    assert download(servers[0], tmp_path / "cache").read_bytes() == b"wrong"


def test_the_client_writes_all_that_a_server_sends(
    servers: list[WebServer], tmp_path: Path
) -> None:
    serve_file(servers[0], b"right", bytes(30_000_000))

    with pytest.raises(OSError, match="size 5 but has size 30000000"):
        download(servers[0], tmp_path / "cache")


def test_the_client_sends_the_token_to_the_host_of_the_next_page(servers: list[WebServer]) -> None:
    hub, other = servers
    tokens = []

    def record(request: BaseHTTPRequestHandler) -> None:
        tokens.append(request.headers["Authorization"])
        answer(request, 200, {}, b"[]")

    link = {"Link": f'<{other.url("/next")}>; rel="next"'}
    hub.respond = lambda request: answer(request, 200, link, b"[]")
    other.respond = record

    list(huggingface_hub.HfApi(hub.url(""), token="secret").list_repo_tree("a/b"))

    assert tokens == ["Bearer secret"]


def digests(root: Path) -> dict[str, str]:
    files = (path for path in root.rglob("*") if path.is_file())
    return {str(p.relative_to(root)): hashlib.sha256(p.read_bytes()).hexdigest() for p in files}


@pytest.mark.timeout(900)
@pytest.mark.skipif(not REAL_MODEL, reason="INTERTIE_TEST_HUB_MODEL names no public model")
def test_the_real_hub_gives_us_the_files_that_its_client_gets(tmp_path: Path) -> None:
    patterns = ["*.json", "model.safetensors"]
    uri, target = f"hf://{REAL_MODEL}/**/*.json,model.safetensors", tmp_path / "ours"
    target.mkdir()
    sources = Sources(None)
    helper = Transfer(sources, 60_000, SystemClock())

    with closing(sources._http):
        version = helper.run(Resolve(uri=uri, target=str(target)))
        helper.run(Download(uri=uri, version=version.id, target=str(target), max_bytes=1 << 30))

    theirs = huggingface_hub.snapshot_download(
        REAL_MODEL, revision=version.pin, allow_patterns=patterns, cache_dir=tmp_path / "cache"
    )
    huggingface_hub.close_session()
    assert "model.safetensors" in digests(target / "files")
    assert digests(target / "files") == digests(Path(theirs))
