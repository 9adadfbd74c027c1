"""Read and write blobs in the region's S3 store, through the presigned URLs that it issues."""

import asyncio
import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from intertie.base.logs import logger
from intertie.base.system_trust import system_tls_context
from intertie.model.site_network import SiteNetwork
from intertie.transport.proxy import is_bypassed
from serverlib.blobs.upload_urls import required_headers

if TYPE_CHECKING:
    import httpx

CONNECT_TIMEOUT_S = 10.0
IDLE_TIMEOUT_S = 30.0
MAX_ATTEMPTS = 3
"""Each attempt has a new URL, so an expired one costs only one of them."""
PAUSE_S = 300.0
"""How long transfers go through the region after the store has failed."""

_log = logger(__name__)


class StoreRequestError(Exception):
    """A request to the store has failed. The message never contains the URL, which is a secret."""

    def __init__(self, message: str, *, is_unreachable: bool = False) -> None:
        super().__init__(message)
        self.is_unreachable = is_unreachable


class DirectStore:
    """An HTTP client for presigned URLs. `get` and `put` block, and raise StoreRequestError."""

    def __init__(self, network: Callable[[], SiteNetwork]) -> None:
        self._network = network
        self._clients: dict[tuple[str, str], httpx.Client] = {}
        self._lock = threading.Lock()
        self._paused_until_s = 0.0

    @property
    def is_usable(self) -> bool:
        """Whether to ask the region for URLs."""
        return asyncio.get_running_loop().time() >= self._paused_until_s

    def on_failure(self, failure: StoreRequestError, attempts: int) -> None:
        """Stop using the store for a while if it is unreachable, or a transfer keeps failing."""
        if self.is_usable and (failure.is_unreachable or attempts >= MAX_ATTEMPTS):
            self._paused_until_s = asyncio.get_running_loop().time() + PAUSE_S
            _log.warning(
                "cannot use the region's S3 store; transfers go through the region instead",
                why=str(failure),
                retry_in_s=PAUSE_S,
            )

    def get(self, url: str, offset: int, size: int) -> bytes:
        """Return `size` bytes of an object."""
        headers = {"Range": f"bytes={offset}-{offset + size - 1}", "Accept-Encoding": "identity"}
        with (
            _translating_errors(),
            self._client(url).stream("GET", url, headers=headers) as response,
        ):
            _check(response)
            if response.headers.get("Content-Length") != str(size):
                raise StoreRequestError(f"{response.url.host} did not send the requested range")
            return b"".join(response.iter_raw())

    def put(self, url: str, content: Iterator[bytes], size: int) -> None:
        """Write an object of `size` bytes. An error of `content` is raised as it is."""
        headers = {"Content-Length": str(size), **required_headers(url)}
        with _translating_errors():
            _check(self._client(url).put(url, content=content, headers=headers))

    def close(self) -> None:
        """Close the idle connections."""
        for client in list(self._clients.values()):
            client.close()

    def _client(self, url: str) -> "httpx.Client":
        import httpx  # Only the nodes of a region with S3 need it.

        logging.getLogger("httpx").setLevel(logging.WARNING)  # It logs each URL.
        timeout = httpx.Timeout(IDLE_TIMEOUT_S, connect=CONNECT_TIMEOUT_S, pool=None)
        network = self._network()
        proxy = "" if is_bypassed(urlsplit(url).netloc, network.no_proxy) else network.proxy
        key = (proxy, network.ca_pem)
        with self._lock:
            if key not in self._clients:
                tls = system_tls_context(added_pem=network.ca_pem)
                self._clients[key] = httpx.Client(
                    timeout=timeout, verify=tls, proxy=proxy or None, trust_env=not network.proxy
                )
            return self._clients[key]


def _check(response: "httpx.Response") -> None:
    if not response.is_success:
        raise StoreRequestError(f"{response.url.host} answered with status {response.status_code}")


@contextmanager
def _translating_errors() -> Iterator[None]:
    import httpx  # Only the nodes of a region with S3 need it.

    try:
        yield
    except httpx.TransportError as exc:
        is_unreachable = isinstance(exc, httpx.ConnectError | httpx.ConnectTimeout)
        message = f"{exc.request.url.host}: {exc or type(exc).__name__}"
        raise StoreRequestError(message, is_unreachable=is_unreachable) from None
