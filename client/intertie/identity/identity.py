"""A peer's identity, as parsed from its certificate by `intertie.identity.check`."""

from dataclasses import dataclass

from intertie.identity.spiffe import Role, SpiffeId
from intertie.model.run_identity import CallingRun


@dataclass(frozen=True, slots=True)
class Identity:
    """A peer's identity. `serial` is lower-case hex without leading zeros. Times are UTC.

    `location` is the jurisdiction path in a user's certificate, or empty.
    """

    spiffe_id: SpiffeId | None
    role: Role
    project: str | None
    region: str | None
    name: str
    serial: str
    not_before_ms: int
    not_after_ms: int
    location: str = ""
    run: CallingRun | None = None
    """Set if a run of this user makes the call. It has no certificate, and fewer permissions."""

    def __str__(self) -> str:
        return str(self.spiffe_id) if self.spiffe_id else Role.ANONYMOUS.value

    @classmethod
    def of(
        cls,
        spiffe_id: SpiffeId,
        *,
        serial: str,
        not_before_ms: int,
        not_after_ms: int,
        location: str = "",
    ) -> "Identity":
        """Build the identity for a certificate with this SPIFFE ID."""
        return cls(
            spiffe_id=spiffe_id,
            role=spiffe_id.role,
            project=spiffe_id.project,
            region=spiffe_id.region,
            name=spiffe_id.name,
            serial=serial,
            not_before_ms=not_before_ms,
            not_after_ms=not_after_ms,
            location=location,
        )


FOREVER_MS = 2**62

ANONYMOUS = Identity(
    spiffe_id=None,
    role=Role.ANONYMOUS,
    project=None,
    region=None,
    name="",
    serial="",
    not_before_ms=0,
    not_after_ms=FOREVER_MS,
)
"""A peer without a certificate. It is authorized only to join."""
