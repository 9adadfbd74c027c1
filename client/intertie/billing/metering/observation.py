"""The federation's signed observation of a run, which bounds what the run can be billed.

A grant names resources but no quantity. The quantity follows from the observation, so a grant
without one allows nothing. See docs/billing/metering.md, "Limits on usage".
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

import msgspec

from intertie.base.values import Value
from intertie.billing.metering import canonical
from intertie.billing.metering.dsse import StatementKey, StatementSigner, open_envelope
from intertie.billing.metering.grant import Grant
from intertie.errors import PeerError, Reason

TYPE = "intertie.observation/v1"
PAYLOAD_TYPE = "application/vnd.intertie.observation+json"


def with_tolerance(elapsed_ms: int) -> int:
    """Add the tolerance for differences between clocks: 0.2% plus one second."""
    return elapsed_ms + elapsed_ms // 500 + 1_000


def timeout_limit_ms(timeout_ms: int, placements: int) -> int:
    """Return the run time that `run.timeout` allows, with a minute for each stop; 0 if unset."""
    return (timeout_ms + 60_000) * placements if timeout_ms else 0


class CancelDelay(Value, frozen=True, kw_only=True, omit_defaults=False):
    """How long a cancel could not reach the region of a run.

    Attributes:
        at_ms: UTC time at which the federation accepted the cancel.
        delay_ms: The time until the region was reachable again, or 0 if no delay is known.
        lease_ms: The longest part of the delay that is credited.
    """

    at_ms: int
    delay_ms: int
    lease_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RunObservation:
    """How long the federation observed a run.

    Attributes:
        grant: The run's grant.
        until_ms: UTC time at which the federation learned of the end, or made this observation.
        ended: Whether the run has ended. If not, a later observation replaces this one.
        billable_ms: The longest time for which the resources may be billed.
        cancel: Set if a cancel was late, or may still turn out to be.
        labels: The task's labels, for reports. They are not signed.
    """

    grant: Grant
    until_ms: int
    ended: bool
    billable_ms: int
    cancel: CancelDelay | None = None
    labels: Mapping[str, str] = field(default_factory=dict, compare=False)

    def limit(self, meter: str) -> int:
        """Return the largest net quantity of a granted meter, in its base unit."""
        return self.grant.resources[meter] * self.billable_ms // 1000

    def sign(self, signer: StatementSigner) -> bytes:
        """Return a DSSE envelope that binds this observation to the digest of its grant."""
        payload = canonical.encode(
            {
                "type": TYPE,
                "grant_sha256": self.grant.sha256,
                "until_ms": self.until_ms,
                "ended": self.ended,
                "billable_ms": self.billable_ms,
            }
            | ({"cancel": msgspec.to_builtins(self.cancel)} if self.cancel else {})
        )
        return signer.sign(PAYLOAD_TYPE, payload)


def verify_observation(
    envelope: bytes, grant: Grant, keys: Iterable[StatementKey]
) -> RunObservation:
    """Open the signed observation of `grant`.

    Raises:
        PeerError: GRANT_INVALID if none of `keys` signed it, or if it belongs to another grant.
    """
    fields = canonical.parse(open_envelope(envelope, PAYLOAD_TYPE, keys))
    if fields.get("type") == TYPE and fields.get("grant_sha256") == grant.sha256:
        match fields:
            case {"until_ms": int(until), "ended": bool(ended), "billable_ms": int(billable)}:
                cancel = msgspec.convert(fields.get("cancel"), CancelDelay | None)
                return RunObservation(
                    grant=grant, until_ms=until, ended=ended, billable_ms=billable, cancel=cancel
                )
    raise PeerError(Reason.GRANT_INVALID, f"observation: expected a {TYPE} of grant {grant.sha256}")
