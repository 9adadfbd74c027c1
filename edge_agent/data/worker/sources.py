"""List and read the files behind s3://, hf:// and https:// URIs. All calls block."""

import hashlib
import os
import socket
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import TYPE_CHECKING
from urllib.parse import urlsplit
from urllib.request import getproxies

from obstore.exceptions import BaseError, PermissionDeniedError
from obstore.store import S3Store

from edge_agent.data.jobs import SINGLE_FILE
from edge_agent.data.worker.errors import name_error
from edge_agent.data.worker.web import WebFile, version_of
from edge_agent.sandbox.egress import EgressPolicy
from intertie.base.system_trust import system_tls_context
from intertie.errors import Reason, error
from intertie.model import inputs
from intertie.model.outputs import OutputPatterns
from intertie.model.texts import path_conflicts, relative_path_error, with_parents
from intertie.model.uris import parse_https, parse_hub, parse_s3
from intertie.tree.s3 import endpoint_of, open_bucket

if TYPE_CHECKING:
    import httpx
    from obstore import GetOptions, ObjectMeta

CHUNK_BYTES = 1 << 20
MAX_FILES = 1_000_000
MAX_REDIRECTS = 50
"""The limit of curl."""
TIMEOUT_S = 30


@dataclass(frozen=True, slots=True)
class RemoteFile:
    """A file to download. `size` is None if it is unknown.

    `read` yields it from an offset up to another, or to its end if that is None. `has_ranges`
    returns whether the server sends a range without the bytes before it; it may ask the server.
    So may `is_marker`, which returns whether the entry only stands for a directory.
    """

    path: str
    size: int | None
    read: Callable[[int, int | None], Iterator[bytes]]
    sha256: str = ""
    has_ranges: Callable[[], bool] = lambda: True
    is_marker: Callable[[], bool] = lambda: False


@dataclass(frozen=True, slots=True)
class SourceListing:
    """The content of a URI. `version` changes with the content, or is empty if that is unknown."""

    files: Sequence[RemoteFile]
    version: str
    is_file: bool = False


class Sources:
    """Clients that use the run's credentials.

    The sandbox enforces `policy`. It is checked here too, so that the user gets an explanation
    instead of a refused connection.
    """

    def __init__(self, policy: EgressPolicy | None) -> None:
        self._policy = policy
        self._buckets: dict[str, S3Store] = {}

    def list(self, uri: str) -> SourceListing:
        """List a URI. Raises IntertieError, or the errors of the client libraries."""
        if uri.startswith(inputs.S3):
            listing = self._list_s3(uri)
        else:
            listing = self._list_hub(uri) if uri.startswith(inputs.HUB) else self._list_https(uri)
        if not listing.files:
            raise error(Reason.NOT_FOUND, "there is no such file or directory.")
        paths = [file.path for file in listing.files]
        problems = [*map(relative_path_error, paths), *(p for _, p in path_conflicts(paths))]
        if problem := next(filter(None, problems), ""):
            raise name_error(problem)
        return listing

    def stream(self, uri: str) -> RemoteFile:
        """Return whichever version an https:// URI serves next, to be read from start to end."""
        url, sha256 = parse_https(uri)
        return RemoteFile(SINGLE_FILE, None, WebFile(self._http, url).read_stream, sha256)

    def locate(self, uri: str) -> tuple[S3Store, str]:
        """Return the bucket and the key of an s3:// URI."""
        bucket, key = parse_s3(uri)
        if bucket not in self._buckets:
            if endpoint := endpoint_of(os.environ):
                self._check_egress(endpoint)
            self._buckets[bucket] = open_bucket(bucket, os.environ)
        return self._buckets[bucket], key

    def read_object(
        self, uri: str, etag: str | None, offset: int, end: int | None
    ) -> Iterator[bytes]:
        """Yield a range of an object. With an `etag`, fail if the object has changed."""
        store, key = self.locate(uri)
        options: GetOptions = {"if_match": etag} if etag else {}
        if end is not None:
            options["range"] = (offset, end)
        elif offset:
            options["range"] = {"offset": offset}
        return map(bytes, store.get(key, options=options).stream(CHUNK_BYTES))

    def _list_s3(self, uri: str) -> SourceListing:
        store, key = self.locate(uri)
        bucket = inputs.S3 + parse_s3(uri)[0]
        is_prefix = not key or uri.endswith("/")
        objects = _objects_below(store, key) if is_prefix else _find_objects(store, key)
        is_file = len(objects) == 1 and objects[0]["path"] == key
        version = hashlib.sha256(endpoint_of(os.environ).encode())
        files = []
        for each in sorted(objects, key=lambda each: each["path"]):
            version.update(repr(sorted(each.items())).encode())
            path = SINGLE_FILE if is_file else each["path"].removeprefix(f"{key}/")
            read = partial(self.read_object, f"{bucket}/{each['path']}", each["e_tag"])
            if each["size"] or is_file:
                files.append(RemoteFile(path, each["size"], read))
            else:
                is_marker = partial(_is_absent, store, each["path"])
                files.append(RemoteFile(path, 0, read, is_marker=is_marker))
        return SourceListing(files, version.hexdigest(), is_file)

    def _list_hub(self, uri: str) -> SourceListing:
        import huggingface_hub as hub  # The import takes longer than most S3 jobs

        repo, api = parse_hub(uri), hub.HfApi(token=os.environ.get("HF_TOKEN") or False)
        self._check_egress(api.endpoint)
        info = api.repo_info(
            repo.repository,
            revision=repo.revision,
            repo_type=repo.kind,
            files_metadata=True,
            timeout=TIMEOUT_S,
        )
        headers = {"Authorization": f"Bearer {api.token}"} if api.token else {}
        patterns = OutputPatterns(repo.path.split(",") if repo.path else [])
        files, is_file = [], False
        for each in getattr(info, "siblings", None) or ():
            name = each.rfilename
            if patterns.selects(name):
                is_file = name == repo.path
                url = hub.hf_hub_url(repo.repository, name, repo_type=repo.kind, revision=info.sha)
                path = SINGLE_FILE if is_file else name.removeprefix(f"{repo.path}/")
                web = WebFile(self._http, url, headers, decodes=True)
                sha256 = each.lfs.sha256 if each.lfs else ""
                files.append(RemoteFile(path, each.size, web.read, sha256, web.has_ranges))
        return SourceListing(files, f"{api.endpoint} {info.sha}" if info.sha else "", is_file)

    def _list_https(self, uri: str) -> SourceListing:
        url, sha256 = parse_https(uri)
        web = WebFile(self._http, url)
        response = web.probe()
        headers = response.headers
        is_sized = "content-length" in headers and "transfer-encoding" not in headers
        size = int(headers["content-length"]) if is_sized else None
        file = RemoteFile(SINGLE_FILE, size, web.read, sha256, web.has_ranges)
        if sha256:
            return SourceListing([file], sha256, True)
        web.version = version_of(response)
        modified = headers.get("last-modified", "")
        return SourceListing([file], web.version and f"{web.version} {modified} {size}", True)

    @cached_property
    def _http(self) -> "httpx.Client":
        import httpx  # S3 jobs do not need it

        def check_request(request: httpx.Request) -> None:
            self._check_egress(str(request.url))

        def check_response(response: httpx.Response) -> None:
            location = response.headers["location"] if response.has_redirect_location else ""
            if response.url.scheme == "https" and response.url.join(location).scheme != "https":
                raise error(Reason.PERMISSION_DENIED, "the server redirects from HTTPS to HTTP.")

        return httpx.Client(
            follow_redirects=True,
            max_redirects=MAX_REDIRECTS,
            timeout=TIMEOUT_S,
            verify=system_tls_context(),
            headers={"Accept-Encoding": "identity"},
            event_hooks={"request": [check_request], "response": [check_response]},
        )

    def _check_egress(self, url: str) -> None:
        parts = urlsplit(url)
        host, port = parts.hostname or "", parts.port or (80 if parts.scheme == "http" else 443)
        policy = self._policy
        if policy is None or (policy.is_restricted and parts.scheme in getproxies()):
            return
        try:
            found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except socket.gaierror:
            if not policy.is_restricted:
                return  # A proxy may know the name.
            found = []
        if not any(policy.allows(str(each[4][0]), port, host) for each in found):
            kind = "an unlisted server" if policy.is_restricted else "a private address"
            raise error(
                Reason.PERMISSION_DENIED,
                f"{host}:{port} is {kind}, which the node's egress policy denies.",
                remedy="The operator can allow it in sandbox.allow_egress.",
            )


def _find_objects(store: S3Store, key: str) -> "Sequence[ObjectMeta]":
    """Return the object with this key, or else the objects below it."""
    try:
        found = store.head(key)
    except FileNotFoundError:
        return _objects_below(store, key)
    except PermissionDeniedError:  # The credentials may cover only the keys below it.
        if below := _objects_below(store, key):
            return below
        raise
    if found["size"]:
        return [found]
    try:  # Some servers answer HEAD for a directory, so an empty object may be a prefix.
        return _objects_below(store, key) or [found]
    except BaseError as exc:
        if "<Code>AccessDenied</Code>" not in str(exc):
            raise
        return [found]


def _objects_below(store: S3Store, prefix: str) -> "Sequence[ObjectMeta]":
    """List a prefix, without the directory markers that the listing alone identifies.

    A marker is an empty object whose key ends in a slash. obstore removes that slash, so the marker
    of an empty directory looks like an empty file until `_is_absent` asks for it.
    """
    objects: list[ObjectMeta] = []
    for page in store.list(prefix or None, chunk_size=1_000):
        objects += [each for each in page if each["path"] != prefix]
        if len(objects) > MAX_FILES:
            raise error(Reason.TOO_LARGE, f"there are more than {MAX_FILES} objects.")
    files = [each for each in objects if each["size"]]
    taken = with_parents(each["path"].rpartition("/")[0] for each in objects)
    taken.update(each["path"] for each in files)
    empty = {each["path"]: each for each in objects if each["path"] not in taken}
    return [*files, *empty.values()]


def _is_absent(store: S3Store, key: str) -> bool:
    try:
        store.head(key)
    except FileNotFoundError:
        return True
    return False
