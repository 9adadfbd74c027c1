"""Read a file over HTTP, in ranges or in one stream, without mixing versions. All calls block."""

import re
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from edge_agent.run_files.transfer.worker.errors import changed_error, response_error
from intertie.errors import CallerError, Reason, error

if TYPE_CHECKING:
    import httpx

_CONTENT_RANGE = re.compile(r"bytes (?:(\d{1,19})-\d+|\*)/(\d{1,19})?")


class WebFile:
    """Reads a URL. Like curl, it leaves a `Content-Encoding` in place, unless it `decodes`.

    Attributes:
        version: The `version_of` that each response must have. None if a digest or a commit
            identifies the content, so that any mirror may serve any part.
    """

    def __init__(
        self,
        client: httpx.Client,
        url: str,
        headers: Mapping[str, str] | None = None,
        *,
        decodes: bool = False,
    ) -> None:
        self.version: str | None = None
        self._client = client
        self._url = url
        self._headers = headers or {}
        self._decodes = decodes
        self._mirror = ""

    def probe(self) -> httpx.Response:
        """Return a response without its body. Not HEAD: a presigned URL allows only one method."""
        with closing(self._open(self._url, 0, None)) as response:
            return response

    def has_ranges(self) -> bool:
        """Ask for one byte, because `Accept-Ranges` is optional (RFC 9110, section 14.3)."""
        headers = {**self._headers, "Range": "bytes=0-0"}
        with self._client.stream("GET", self._url, headers=headers) as response:
            if response.status_code == 429:
                raise response_error(response)
            return response.status_code == 206

    def read(self, offset: int, end: int | None) -> Iterator[bytes]:
        """See `RemoteFile.read`."""
        return self._body(self._open(self._url, offset, end), offset, end)

    def read_stream(self, offset: int, end: int | None) -> Iterator[bytes]:
        """As `read`, but accept any version at offset 0, and resume at the mirror that sent it."""
        if not offset:
            response = self._open(self._url, 0, end)
            self.version = version_of(response)
            self._mirror = str(response.url)
            return self._body(response, 0, end)
        if not self.version:
            raise changed_error("the download broke off, and the server cannot resume it")
        with suppress(CallerError):  # The target of a redirect may have expired.
            return self._body(self._open(self._mirror, offset, end), offset, end)
        return self.read(offset, end)

    def _open(self, url: str, offset: int, end: int | None) -> httpx.Response:
        request = self._client.build_request("GET", url, headers=self._headers)
        if offset or end is not None:
            request.headers["Range"] = f"bytes={offset}-{'' if end is None else end - 1}"
        response = self._client.send(request, stream=True)
        if response.status_code >= 300 and not (offset and response.status_code == 416):
            response.close()
            raise response_error(response)
        return response

    def _body(self, response: httpx.Response, offset: int, end: int | None) -> Iterator[bytes]:
        with closing(response):
            first, total = _range_of(response, offset)
            if response.status_code == 416:
                if total not in (None, offset):
                    raise changed_error()
                return  # The file is already complete.
            if self.version not in (None, version_of(response)) or first > offset:
                raise changed_error()
            position = first
            for data in response.iter_bytes() if self._decodes else response.iter_raw():
                if end is not None and position + len(data) > end:
                    yield data[max(0, offset - position) : end - position]
                    return
                yield data[max(0, offset - position) :]
                position += len(data)
            if total is not None and position < min(total, end or total):
                raise error(Reason.UNREACHABLE, "the server sent only a part of a range.")


class HubFile:
    """Reads a file of a model hub, which limits the requests to itself, but not those to its CDN.

    Only a file that the hub redirects is therefore read in ranges, from the target of the redirect.
    """

    def __init__(self, client: httpx.Client, url: str, headers: Mapping[str, str]) -> None:
        self._client = client
        self._url = url
        self._headers = headers
        self._origin = WebFile(client, url, headers, decodes=True)
        self._target: WebFile | None = None

    def locate(self) -> None:
        """Ask the hub where the file is. Raises IntertieError if it may not be read."""
        # Without a range, to which a signed URL could be bound.
        with self._client.stream("GET", self._url, headers=self._headers) as response:
            # A CDN sends a very large file only in ranges: over 50 GB for Hugging Face.
            needs_ranges = response.history and response.status_code == 400
            if response.status_code >= 300 and not needs_ranges:
                raise response_error(response)
        if response.history:
            headers = response.request.headers  # They have the token only if the host is the hub.
            self._target = WebFile(self._client, str(response.url), headers, decodes=True)

    def has_ranges(self) -> bool:
        """See `RemoteFile.has_ranges`."""
        self.locate()
        return self._target is not None and self._target.has_ranges()

    def read(self, offset: int, end: int | None) -> Iterator[bytes]:
        """See `RemoteFile.read`."""
        if self._target is not None:
            with suppress(CallerError):  # Its signature may have expired.
                return self._target.read(offset, end)
            self.locate()
        return (self._target or self._origin).read(offset, end)


def _range_of(response: httpx.Response, offset: int) -> tuple[int, int | None]:
    """Return where the body starts in the file, and the file's size if `Content-Range` has it."""
    if response.status_code not in (206, 416):
        return 0, None
    found = _CONTENT_RANGE.match(response.headers.get("content-range", ""))
    if found is None:
        return offset, None
    return int(found[1] or offset), int(found[2]) if found[2] else None


def version_of(response: httpx.Response) -> str:
    """Return a text that changes with the bytes of the file, or "" if the server gives none."""
    headers = response.headers
    etag = headers.get("etag", "")
    is_strong = etag and not etag.startswith("W/")
    if not (is_strong or "last-modified" in headers):
        return ""
    validator = etag if is_strong else f"{etag} {headers['last-modified']}"
    return f"{response.url.path} {validator} {headers.get('content-encoding', '')}"
