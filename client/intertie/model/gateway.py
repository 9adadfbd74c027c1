"""A region's gateway, and the capabilities that give access to it (ADR 19)."""

from enum import StrEnum

from intertie.base.values import Value
from intertie.model.run_identity import CallingRun

CAPABILITY_TTL_MS = 900_000
"""Longer than the permitted clock skew, so that a new capability is valid at every gateway."""
PAYLOAD_COPIES = 2
"""How many regions a payload is uploaded to, so that the loss of one strands no task."""
REPORT = "report"
"""A log stream that holds a run's complete `RunUpdate` as JSON."""
MAX_REPORT_BYTES = 16 << 20
WITHHELD = "the region keeps the details; see `intertie task show`"
"""What the federation receives instead of a message that may quote a task's payload."""
DIRECT = "-"
"""The `relay` of a read that passes through no replica."""


class Gateway(Value, frozen=True, kw_only=True):
    """A region's inbound endpoint: its `host:port`, and its CA as the only trust anchor.

    `service_address` is the `host:port` that receives requests for services, if there is one.
    It may have a `public_certificate`, and may allow `public_services`, which need no key.
    """

    address: str
    trust_pem: str
    service_address: str = ""
    public_certificate: bool = False
    public_services: bool = False


class Scope(StrEnum):
    """What a capability gives access to."""

    TASK = "task"
    """The payload, runs and results of one task."""
    EXEC = "exec"
    """Commands inside one running task."""
    CALL = "call"
    """Function calls to one running worker."""
    LINK = "link"
    """Connections from one run to one port of a task."""
    UPLOAD = "upload"
    """Uploads of one project. It does not permit reading them."""
    SECRETS = "secrets"
    """The secrets of one project."""


class Capability(Value, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The federation's permission for one identity to call one gateway.

    Attributes:
        subject: SPIFFE ID of the caller. The capability is useless without that certificate.
        region: ID of the region whose gateway accepts it.
        resource: Full name of a task, or `projects/{project}`.
        expires_ms: UTC time at which calls and open streams stop being accepted.
        reader: The caller's jurisdiction path, or empty if undeclared.
        consumer: If the caller is a region, the task that it runs and that needs the access.
        payload: Digest of the task's payload, if regions store it.
        consumer_run: For a link, the number of the consumer's run.
        port: For a link, the only port that it may reach.
        hides_checkpoint: The task's checkpoint is a home that the caller may not read.
        run: The run for which the caller, its region, makes the calls.
    """

    subject: str
    region: str
    scope: Scope
    resource: str
    expires_ms: int
    reader: str = ""
    consumer: str = ""
    payload: str = ""
    consumer_run: int = 0
    port: int = 0
    hides_checkpoint: bool = False
    run: CallingRun | None = None

    @property
    def project(self) -> str:
        """The project that the resource belongs to."""
        return self.resource.split("/")[1]
