"""Read and write blobs at the URLs that the region issues: of its data server, or its S3 store."""

from collections.abc import AsyncGenerator, Callable
from urllib.parse import urlsplit

from intertie.api.federation.v1.blob_service_pb2 import AcceptedUrls, BlobUrl
from intertie.identity.load import IdentityDirectory
from intertie.model.site_network import SiteNetwork
from intertie.transport.proxy import is_bypassed, parse_proxy, proxy_for
from serverlib.blobs.http_client import BlobClient, BlobRoute, RouteBreaker, data_server_route


class DirectStore:
    """An HTTP client for signed URLs. `get` and `put` raise BlobRequestError.

    Args:
        identity: The node's identity.
        scheduler: host:port of the region.
        server_name: The name in the region's certificate.
        network: Returns how the node reaches the S3 store.
    """

    def __init__(
        self,
        identity: IdentityDirectory,
        scheduler: str,
        server_name: str,
        network: Callable[[], SiteNetwork],
    ) -> None:
        self._identity = identity
        self._scheduler = scheduler
        self._server_name = server_name
        self._network = network
        self._client = BlobClient(lambda: identity.current.key_pem + identity.current.cert_pem)
        self._store = RouteBreaker("the region's S3 store")
        self._data_server = RouteBreaker("the region's data server")

    @property
    def accepted(self) -> AcceptedUrls:
        """The kinds of URL to ask the region for."""
        return AcceptedUrls(store=self._store.is_usable, data_server=self._data_server.is_usable)

    def breaker(self, url: BlobUrl) -> RouteBreaker:
        """Return where to report the result of a transfer."""
        return self._store if url.store_url else self._data_server

    def get(self, url: BlobUrl, offset: int, size: int) -> AsyncGenerator[bytes]:
        """Stream a blob of `size` bytes from an offset."""
        return self._client.get(*self._locate(url), offset, size)

    async def put(self, url: BlobUrl, content: bytes) -> None:
        """Write a blob."""
        await self._client.put(*self._locate(url), url.headers, content)

    def close(self) -> None:
        """Close the idle connections."""
        self._client.close()

    def _locate(self, url: BlobUrl) -> tuple[BlobRoute, str]:
        if not url.store_url:
            trust_pem = self._identity.current.region_trust_pem.decode()
            route = data_server_route(self._scheduler, url.port, self._server_name, trust_pem)
            return route, url.path
        parts = urlsplit(url.store_url)
        network = self._network()
        if is_bypassed(parts.netloc, network.no_proxy):
            proxy = None
        elif network.proxy:
            proxy = parse_proxy(network.proxy, "network.proxy")
        else:
            proxy = proxy_for(parts.netloc)
        uses_tls = parts.scheme == "https"
        route = BlobRoute(
            host=parts.hostname or "",
            port=parts.port or (443 if uses_tls else 80),
            proxy=proxy,
            uses_tls=uses_tls,
            trust_pem=network.ca_pem,
        )
        return route, f"{parts.path}?{parts.query}"
