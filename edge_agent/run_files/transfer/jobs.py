"""Messages between the agent and its transfer helper."""

from intertie.base.values import Value
from intertie.errors import Reason
from intertie.model.spec import FileRef
from intertie.model.token import Token
from serverlib.model.egress import EgressRule

BLOB_INDEX_BYTES = 4
SINGLE_FILE = "file"
"""The name under which a URI that is one file is downloaded."""


class Resolve(Value, frozen=True, kw_only=True, tag=True):
    """Find the current version and the size of a URI, and check that its files may be read.

    With a `target`, also write the listing into that directory (see `listing`).
    With a `pin`, find that version instead, if the source still has it.
    """

    uri: str
    target: str = ""
    pin: str = ""


class CheckMount(Value, frozen=True, kw_only=True, tag=True):
    """Check that an s3:// URI can be mounted. The result's `id` is the server's HTTP date."""

    uri: str


class Download(Value, frozen=True, kw_only=True, tag=True):
    """Complete the files of the listing in `target`. It fails if one has changed at its source.

    Without a version, an https:// URI is read in one stream, and needs no listing.
    """

    uri: str
    version: str
    target: str
    max_bytes: int


class Object(Value, frozen=True, kw_only=True):
    """An S3 object. An upload sends a `file`, a `blob` or nothing."""

    uri: str
    sha256: str = ""
    size: int = 0
    file: FileRef | None = None
    blob: int | None = None
    """The index under which the helper requests the content (see `blob_stream`)."""


class GetObjects(Value, frozen=True, kw_only=True, tag=True):
    """Download objects into `target`, each under the last name of its key. `size` is a limit."""

    objects: tuple[Object, ...]
    target: str


class ExportWriter(Value, frozen=True, kw_only=True):
    """The run that exports outputs. It deletes what its earlier runs have left in `directories`.

    Attributes:
        name: The task's ID and the rank.
        directories: Their URIs.
        since_ms: A UTC time before the task's first run.
        is_first: Whether the task has had no earlier run.
        has_peers: Whether other ranks or members may export to the same URIs.
    """

    name: str
    token: Token
    directories: tuple[str, ...] = ()
    since_ms: int = 0
    is_first: bool = False
    has_peers: bool = False


class PutObjects(Value, frozen=True, kw_only=True, tag=True):
    """Upload objects from the tree at `root`. Then try to delete the URIs in `delete`."""

    objects: tuple[Object, ...]
    root: str = ""
    uid: int | None = None
    """The owner of the tree, as whom the helper runs."""
    skip_existing: bool = False
    delete: tuple[str, ...] = ()
    writer: ExportWriter | None = None


class PruneSnapshots(Value, frozen=True, kw_only=True, tag=True):
    """Delete the objects below a `checkpoint.uri` that no manifest in `keep` needs.

    It covers `location`, and the task's locations with a token before `older_than`.
    """

    prefix: str
    location: str
    older_than: Token | None
    keep: frozenset[str]


Job = Resolve | CheckMount | Download | GetObjects | PutObjects | PruneSnapshots


class TransferRequest(Value, frozen=True, kw_only=True):
    """A job and the egress policy. The job fails after `stall_ms` of errors without progress."""

    job: Job
    stall_ms: int
    rules: tuple[EgressRule, ...] | None
    """None if the operator does not filter the network."""
    host_addresses: tuple[str, ...]
    resolved: dict[str, tuple[str, ...]]
    is_restricted: bool = False
    subnets: tuple[str, ...] = ()
    denied: tuple[str, ...] = ()


class SourceVersion(Value, frozen=True, kw_only=True):
    """The result of `Resolve`. `id` is empty if the server gives no way to detect a change."""

    id: str = ""
    pin: str = ""
    """Identifies the content at every site. A URL has it only after its download."""
    size: int = 0
    is_file: bool = False
    is_checked: bool = True
    """Whether the origin has confirmed that the run may read every file."""
    region: str = ""
    """The region of the bucket, after a `CheckMount`."""


class TransferReport(Value, frozen=True, kw_only=True):
    """Progress in bytes. The last report has a `result`, or a `reason` and a `message`."""

    done: int = 0
    total: int = 0
    is_rate_limited: bool = False
    result: SourceVersion | None = None
    reason: Reason | None = None
    message: str = ""
