"""The federation's signed observation of a run, which bounds what the run can be billed.

A grant names resources but no quantity. The quantity follows from the observation, so a grant
without one allows nothing. See docs/billing/metering.md, "Limits on usage".
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any

from intertie.billing.metering import canonical
from intertie.billing.metering.dsse import StatementKey, StatementSigner, open_envelope
from intertie.billing.metering.grant import Grant
from intertie.errors import PeerError, Reason

TYPE = "intertie.observation/v1"
PAYLOAD_TYPE = "application/vnd.intertie.observation+json"
STOP_ALLOWANCE_MS = 600_000
"""How long a run stays billable after a cancel.

It must not be below `SKEW_MS`, by which a record can be rated ahead of its date. A cancel then
never changes a record that is already rated, so an offline verifier gets the same amounts.
"""


def with_tolerance(elapsed_ms: int) -> int:
    """Add the tolerance for differences between clocks: 0.2% plus one second."""
    return elapsed_ms + elapsed_ms // 500 + 1_000


def timeout_limit_ms(timeout_ms: int, placements: int) -> int:
    """Return the run time that `run.timeout` allows, with a minute for each stop; 0 if unset."""
    return (timeout_ms + 60_000) * placements if timeout_ms else 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RunObservation:
    """How long the federation observed a run.

    Attributes:
        grant: The run's grant.
        until_ms: UTC time at which the federation learned of the end, or made this observation.
        ended: Whether the run has ended. If not, a later observation replaces this one.
        billable_ms: The longest time for which the resources may be billed.
        cutoff_ms: The UTC time at which billing ends because of a cancel, or 0.
        labels: The task's labels, for reports. They are not signed.
    """

    grant: Grant
    until_ms: int
    ended: bool
    billable_ms: int
    cutoff_ms: int = 0
    labels: Mapping[str, str] = field(default_factory=dict, compare=False)

    def limit(self, meter: str) -> int:
        """Return the largest net quantity of a granted meter, in its base unit."""
        return self.grant.resources[meter] * self.billable_ms // 1000

    def after_cutoff(self, record: Mapping[str, Any]) -> int:
        """Return the part of the quantity of usage or a correction that is too late to bill."""
        late_ms = record["end_ms"] - self.cutoff_ms
        if not self.cutoff_ms or late_ms <= 0:
            return 0
        span_ms = max(record["end_ms"] - record["start_ms"], late_ms)
        return int(Fraction(record["quantity"] * late_ms, span_ms))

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
            | ({"cutoff_ms": self.cutoff_ms} if self.cutoff_ms else {})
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
        match {"cutoff_ms": 0, **fields}:
            case {
                "until_ms": int(until),
                "ended": bool(ended),
                "billable_ms": int(billable),
                "cutoff_ms": int(cutoff),
            }:
                return RunObservation(
                    grant=grant, until_ms=until, ended=ended, billable_ms=billable, cutoff_ms=cutoff
                )
    raise PeerError(Reason.GRANT_INVALID, f"observation: expected a {TYPE} of grant {grant.sha256}")
