"""List and read the files of buckets, model hubs and URLs. All calls block."""

import hashlib
import os
import socket
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cached_property, partial
from operator import attrgetter
from typing import TYPE_CHECKING
from urllib.parse import urlsplit
from urllib.request import getproxies

from obstore.exceptions import BaseError, PermissionDeniedError
from obstore.store import S3Store

from edge_agent.run_files.transfer.jobs import SINGLE_FILE
from edge_agent.run_files.transfer.listing import MAX_FILES, ListedFile
from edge_agent.run_files.transfer.worker.errors import changed_error, name_error
from edge_agent.run_files.transfer.worker.hubs import HuggingFaceRepository, ModelScopeRepository
from edge_agent.run_files.transfer.worker.pins import digest_of_files, pinned_objects
from edge_agent.run_files.transfer.worker.web import WebFile, version_of
from edge_agent.sandbox.egress import EgressPolicy
from intertie.base.system_trust import system_tls_context
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model import inputs
from intertie.model.outputs import OutputPatterns
from intertie.model.texts import path_conflicts, relative_path_error, with_parents
from intertie.model.uris import parse_https, parse_hub, parse_s3
from intertie.tree.s3 import bucket_endpoint, endpoint_of, open_bucket

if TYPE_CHECKING:
    import httpx
    from obstore import GetOptions, ObjectMeta

CHUNK_BYTES = 1 << 20
MAX_CHECKED_OBJECTS = 256
"""Up to this many objects of a prefix cost one request each, whenever a run starts."""
_CHECK_THREADS = 16
MAX_REDIRECTS = 50
"""The limit of curl."""
TIMEOUT_S = 30
_Repository = HuggingFaceRepository | ModelScopeRepository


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

    files: Sequence[ListedFile]
    version: str
    is_file: bool = False
    is_checked: bool = True
    pin: str = ""


class Sources:
    """Clients that use the run's credentials.

    The sandbox enforces `policy`. It is checked here too, so that the user gets an explanation
    instead of a refused connection.
    """

    def __init__(self, policy: EgressPolicy | None) -> None:
        self._policy = policy
        self._buckets: dict[str, S3Store] = {}

    def list(self, uri: str, pin: str = "") -> SourceListing:
        """List a URI, in the version of `pin` if the source has it, or else in its present one.

        Raises IntertieError, or the errors of the client libraries.
        """
        if uri.startswith(inputs.S3):
            listing = self._list_s3(uri, pin)
        elif uri.startswith(inputs.HUB_SCHEMES):
            listing = self._list_hub(uri, pin)
        else:
            listing = self._list_https(uri)
        if not listing.files:
            raise error(Reason.NOT_FOUND, "there is no such file or directory.")
        paths = [file.path for file in listing.files]
        problems = [*map(relative_path_error, paths), *(p for _, p in path_conflicts(paths))]
        if problem := next(filter(None, problems), ""):
            raise name_error(problem)
        return listing

    def opener(self, uri: str, version: str) -> Callable[[ListedFile], RemoteFile]:
        """Return a function that opens the files which `list` has found in a version of a URI."""
        if uri.startswith(inputs.S3):
            store, _key = self.locate(uri)
            return partial(self._open_object, store, inputs.S3 + parse_s3(uri)[0])
        if uri.startswith(inputs.HUB_SCHEMES):
            return partial(_open_in_hub, self._repository(uri), version.rpartition(" ")[2])
        return partial(_open_url, self._http, uri)

    def _open_object(self, store: S3Store, bucket: str, file: ListedFile) -> RemoteFile:
        def read(offset: int, end: int | None) -> Iterator[bytes]:
            try:
                return self.read_object(f"{bucket}/{file.name}", file.validator, offset, end)
            except FileNotFoundError:
                raise changed_error("an object was deleted during the download") from None

        if file.size:
            return RemoteFile(file.path, file.size, read)
        return RemoteFile(file.path, 0, read, is_marker=partial(_is_absent, store, file.name))

    def stream(self, uri: str) -> RemoteFile:
        """Return whichever version an https:// URI serves next, to be read from start to end."""
        url, sha256 = parse_https(uri)
        return RemoteFile(SINGLE_FILE, None, WebFile(self._http, url).read_stream, sha256)

    def locate(self, uri: str) -> tuple[S3Store, str]:
        """Return the bucket and the key of an s3:// URI."""
        bucket, key = parse_s3(uri)
        if bucket not in self._buckets:
            if endpoint := bucket_endpoint(bucket, os.environ):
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

    def _list_s3(self, uri: str, pin: str) -> SourceListing:
        store, key = self.locate(uri)
        is_prefix = not key or uri.endswith("/")
        files = _objects_below(store, key) if is_prefix else _find_objects(store, key)
        files, pin = pinned_objects(files, pin)
        is_file = len(files) == 1 and files[0].name == key
        is_checked = len(files) <= MAX_CHECKED_OBJECTS
        if files and not is_file:
            # A cache may supply all bytes, and the permission to list is not that to read.
            probed = files if is_checked else [max(files, key=attrgetter("size"))]
            with ThreadPoolExecutor(_CHECK_THREADS) as pool:
                list(pool.map(partial(_is_absent, store), (f.name for f in probed if f.size)))
        version = hashlib.sha256(endpoint_of(os.environ).encode())
        for file in files:
            version.update(repr((file.name, file.size, file.version)).encode())
        return SourceListing(files, version.hexdigest(), is_file, is_checked, pin)

    def _repository(self, uri: str) -> _Repository:
        kind = ModelScopeRepository if uri.startswith(inputs.MODELSCOPE) else HuggingFaceRepository
        return kind(self._http, parse_hub(uri))

    def _list_hub(self, uri: str, pin: str) -> SourceListing:
        repository = self._repository(uri)
        self._check_egress(repository.endpoint)
        found = repository.list(pin)
        wanted = parse_hub(uri).path
        patterns = OutputPatterns(wanted.split(",") if wanted else [])
        files, is_file = [], False
        for each in sorted(found.files, key=attrgetter("name")):
            if patterns.selects(each.name):
                is_file = each.name == wanted
                path = SINGLE_FILE if is_file else each.name.removeprefix(f"{wanted}/")
                files.append(changed(each, path=path))
        if files and found.may_be_gated:
            largest = max(files, key=lambda file: file.size or 0)
            repository.open(largest.name, found.version).locate()
        version = found.version and f"{repository.endpoint} {found.version}"
        return SourceListing(files, version, is_file, pin=found.commit or digest_of_files(files))

    def _list_https(self, uri: str) -> SourceListing:
        url, sha256 = parse_https(uri)
        response = WebFile(self._http, url).probe()
        headers = response.headers
        is_sized = "content-length" in headers and "transfer-encoding" not in headers
        size = int(headers["content-length"]) if is_sized else None
        version = sha256
        validator = "" if sha256 else version_of(response)
        if validator:
            version = f"{validator} {headers.get('last-modified', '')} {size}"
        file = ListedFile(
            name=SINGLE_FILE, path=SINGLE_FILE, size=size, version=version, validator=validator
        )
        return SourceListing([file], version, True)

    @cached_property
    def _http(self) -> httpx.Client:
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
            kind = "an unlisted server" if policy.is_restricted else "a private address or port"
            raise error(
                Reason.PERMISSION_DENIED,
                f"{host}:{port} is {kind}, which the node's egress policy denies.",
                remedy="The operator can allow it in sandbox.allow_egress.",
            )


def _open_url(client: httpx.Client, uri: str, file: ListedFile) -> RemoteFile:
    url, sha256 = parse_https(uri)
    web = WebFile(client, url)
    web.version = file.validator or None
    return RemoteFile(file.path, file.size, web.read, sha256, web.has_ranges)


def _open_in_hub(repository: _Repository, version: str, file: ListedFile) -> RemoteFile:
    web = repository.open(file.name, version)
    return RemoteFile(file.path, file.size, web.read, file.sha256, web.has_ranges)


def _listed_object(meta: ObjectMeta, key: str) -> ListedFile:
    """Describe the object `key`, or one below it. Some servers give all objects the same ETag."""
    name = meta["path"]
    modified_s = meta["last_modified"].timestamp()
    return ListedFile(
        name=name,
        path=SINGLE_FILE if name == key else name.removeprefix(f"{key}/"),
        size=meta["size"],
        version=f"{meta['e_tag']} {modified_s}",
        validator=meta["e_tag"] or "",
        modified_s=max(0, int(modified_s)),
    )


def _find_objects(store: S3Store, key: str) -> Sequence[ListedFile]:
    """Return the object with this key, or else the objects below it."""
    try:
        found = _listed_object(store.head(key), key)
    except FileNotFoundError:
        return _objects_below(store, key)
    except PermissionDeniedError:  # The credentials may cover only the keys below it.
        if below := _objects_below(store, key):
            return below
        raise
    if found.size:
        return [found]
    try:  # Some servers answer HEAD for a directory, so an empty object may be a prefix.
        return _objects_below(store, key) or [found]
    except BaseError as exc:
        if "<Code>AccessDenied</Code>" not in str(exc):
            raise
        return [found]


def _objects_below(store: S3Store, prefix: str) -> Sequence[ListedFile]:
    """List a prefix, without the directory markers that the listing alone identifies.

    A marker is an empty object whose key ends in a slash. obstore removes that slash, so the marker
    of an empty directory looks like an empty file until `_is_absent` asks for it.
    """
    objects: list[ListedFile] = []
    for page in store.list(prefix or None, chunk_size=1_000):
        objects += [_listed_object(each, prefix) for each in page if each["path"] != prefix]
        if len(objects) > MAX_FILES:
            raise error(Reason.TOO_LARGE, f"there are more than {MAX_FILES} objects.")
    files = [each for each in objects if each.size]
    taken = with_parents(each.name.rpartition("/")[0] for each in objects)
    taken.update(each.name for each in files)
    empty = {each.name: each for each in objects if each.name not in taken}
    return sorted([*files, *empty.values()], key=attrgetter("name"))


def _is_absent(store: S3Store, key: str) -> bool:
    try:
        store.head(key)
    except FileNotFoundError:
        return True
    return False
