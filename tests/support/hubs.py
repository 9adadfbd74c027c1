"""A stand-in for Hugging Face and ModelScope. `test_hubs.py` checks it with their clients."""

import hashlib
import json
from collections.abc import Mapping
from http.server import BaseHTTPRequestHandler
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

from tests.support.web_server import WebServer

MAX_SIBLINGS = 2_000
"""Hugging Face describes a large repository with only some of its files."""
TREE_PAGE_ENTRIES = 1_000


def hub_pages(repository: str, files: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return what a plain web server needs to serve a small repository, by path.

    `repository` is `models/OWNER/NAME` or `datasets/OWNER/NAME`.
    """
    commit = "c" * 40
    info = {"id": repository.partition("/")[2], "sha": commit}
    downloads = f"/{repository.removeprefix('models/')}/resolve/{commit}"
    return {
        f"/api/{repository}/revision/main": json.dumps(info).encode(),
        f"/api/{repository}/revision/{commit}": json.dumps(info).encode(),
        f"/api/{repository}/tree/{commit}": json.dumps(_tree_entries(files)).encode(),
        **{f"{downloads}/{name}": data for name, data in files.items()},
    }


def _tree_entries(files: Mapping[str, bytes]) -> list[dict[str, object]]:
    directories = {path.rpartition("/")[0] for path in files} - {""}
    entries: list[dict[str, object]] = [
        {"type": "directory", "path": path, "size": 0, "oid": "d" * 40}
        for path in sorted(directories)
    ]
    for path, data in files.items():
        oid = hashlib.sha256(data).hexdigest()[:40]
        entries.append({"type": "file", "path": path, "size": len(data), "oid": oid})
    return entries


class Hub:
    """Serves each repository through both APIs, and records its downloads.

    Attributes:
        status: While it is set, this is the only answer.
        token: If set, anyone may list, but only its holder may download.
        cdn: If set, downloads are redirected to it.
    """

    def __init__(self, web: WebServer) -> None:
        self.web = web
        self.status = 0
        self.token = ""
        self.cdn: WebServer | None = None
        self._revisions: dict[tuple[str, str], dict[str, bytes]] = {}
        self._downloads: list[str] = []
        self._respond = web.respond
        web.respond = self._record

    def commit(self, repository: str, files: Mapping[str, bytes]) -> str:
        siblings = [
            {"rfilename": name, "size": len(data), "blobId": hashlib.sha256(data).hexdigest()}
            for name, data in files.items()
        ]
        commit = hashlib.sha256(repr(siblings).encode()).hexdigest()[:40]
        siblings = siblings[:MAX_SIBLINGS]
        info = {"id": repository, "sha": commit, "siblings": siblings, "gated": bool(self.token)}
        for revision in ("main", commit):
            self.web.files[f"/api/models/{repository}/revision/{revision}"] = json.dumps(
                info
            ).encode()
        self._revisions |= {(repository, each): dict(files) for each in ("master", commit)}
        return commit

    def take_downloads(self) -> list[str]:
        names, self._downloads = self._downloads, []
        return sorted(names)

    def _record(self, request: BaseHTTPRequestHandler) -> None:
        url = urlsplit(request.path)
        query = dict(parse_qsl(url.query))
        match unquote(url.path).split("/")[1:]:
            case _ if self.status:
                answer(request, self.status, {})
            case [owner, name, "resolve", commit, *path]:
                self._download(request, f"{owner}/{name}", commit, "/".join(path))
            case ["api", "models", owner, name, "tree", commit]:
                self._list_tree(request, f"{owner}/{name}", commit, query)
            case ["api", "v1", _, owner, name, "repo"]:
                self._download(request, f"{owner}/{name}", query["Revision"], query["FilePath"])
            case ["api", "v1", "models", owner, name, "repo", "files"] | [
                "api",
                "v1",
                "datasets",
                owner,
                name,
                "repo",
                "tree",
            ]:
                self._list(request, f"{owner}/{name}", query)
            case ["api", _, owner, name, "revision", _] if (
                url.path not in self.web.files and (f"{owner}/{name}", "master") in self._revisions
            ):
                answer(request, 404, {"X-Error-Code": "RevisionNotFound"})
            case _ if url.path not in self.web.files:
                answer(request, 404, {"X-Error-Code": "RepoNotFound"})
            case _:
                self._respond(request)

    def _list_tree(
        self, request: BaseHTTPRequestHandler, repository: str, commit: str, query: dict[str, str]
    ) -> None:
        entries = _tree_entries(self._revisions[repository, commit])
        if query.get("recursive", "").lower() != "true":
            entries = [each for each in entries if "/" not in str(each["path"])]
        start = int(query.get("cursor", 0))
        end = start + TREE_PAGE_ENTRIES
        headers = {}
        if end < len(entries):
            following = f"{urlsplit(request.path).path}?{urlencode({**query, 'cursor': end})}"
            headers["Link"] = f'<{self.web.url(following)}>; rel="next"'
        answer(request, 200, headers, json.dumps(entries[start:end]).encode())

    def _list(
        self, request: BaseHTTPRequestHandler, repository: str, query: dict[str, str]
    ) -> None:
        files = self._revisions.get((repository, query["Revision"]))
        if files is None:
            answer(request, 404, {})
            return
        entries = [
            {
                "Path": path,
                "Type": "blob",
                "Size": len(data),
                "Sha256": hashlib.sha256(data).hexdigest(),
            }
            for path, data in files.items()
        ]
        directories = {path.rpartition("/")[0] for path in files} - {""}
        entries += [{"Path": path, "Type": "tree", "Size": 0} for path in sorted(directories)]
        size = int(query.get("PageSize", 3_000))
        page = entries[size * (int(query.get("PageNumber", 1)) - 1) :][:size]
        answer(request, 200, {}, json.dumps({"Code": 200, "Data": {"Files": page}}).encode())

    def _download(
        self, request: BaseHTTPRequestHandler, repository: str, revision: str, name: str
    ) -> None:
        if request.path.startswith("/api/v1"):
            has_token = f"m_session_id={self.token}" in request.headers.get("Cookie", "")
            refusal = {}
        else:
            has_token = request.headers.get("Authorization") == f"Bearer {self.token}"
            refusal = {"X-Error-Code": "GatedRepo"}
        if self.token and not has_token:
            answer(request, 403, refusal)
            return
        self._downloads.append(name)
        data = self._revisions[repository, revision][name]
        request.path = f"/{hashlib.sha256(data).hexdigest()}"
        (self.cdn or self.web).files[request.path] = data
        if self.cdn:
            answer(request, 302, {"Location": self.cdn.url(request.path)})
        else:
            self._respond(request)


def answer(
    request: BaseHTTPRequestHandler, status: int, headers: Mapping[str, str], body: bytes = b""
) -> None:
    """Send a whole response."""
    request.send_response(status)
    for name, value in {**headers, "Content-Length": str(len(body))}.items():
        request.send_header(name, value)
    request.end_headers()
    request.wfile.write(body)
