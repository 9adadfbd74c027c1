"""What a scheduler sends to its data server, as JSON."""

from intertie.base.values import Value
from serverlib.blobs.http_client import BlobRoute
from serverlib.identity.issuers import TrustAnchors


class WorkerSettings(Value, frozen=True, kw_only=True):
    """The first line of the server's standard input, a socket. The server exits when it closes.

    Attributes:
        root: The blob root.
        uploads: The directory of unfinished uploads.
        url_key: Signs tickets.
        identity_pem: The scheduler's key and certificates.
        anchors: The CAs of the region's own nodes and of other regions.
        listeners: Inherited TCP sockets.
        control: An inherited Unix socket, which takes one `FetchJob` for each connection.
    """

    root: str
    uploads: str
    url_key: bytes
    identity_pem: bytes
    anchors: TrustAnchors
    listeners: tuple[int, ...]
    control: int


class BlobTicket(Value, frozen=True, kw_only=True):
    """Permission to read or write one blob. Its signature also covers the method and the caller.

    Attributes:
        project: For a read, whose blob it is.
        expires_s: On the monotonic clock, which all processes of a host share.
        slot: For a write, an empty file among the uploads. The write uses it up.
        scratch: For a write, the name that the content gets once it is verified.
    """

    sha256: str
    size: int
    project: str = ""
    expires_s: float = 0
    slot: str = ""
    scratch: str = ""


class FetchJob(Value, frozen=True):
    """Download a blob from another region. The answer has a line with the size of each piece."""

    ticket: BlobTicket
    route: BlobRoute
    path: str
