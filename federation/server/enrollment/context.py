"""Dependencies shared by the enrollment handlers."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from federation.domain.membership.registry import RegionRecord
from federation.domain.routing.prices import NO_PRICES
from federation.server.enrollment.issuer import CertificateIssuer
from intertie.api.federation.v1 import join_pb2 as pb
from intertie.billing.pricing.prices import PriceList
from intertie.errors import Reason, error
from intertie.model.states import RegionState
from intertie.rules.audit.entry import AuditEntry
from serverlib.enrollment.issuing import BaseEnrollment
from serverlib.identity.issuance import Issuance
from serverlib.wire.join import credentials_to_pb


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberAccess:
    """The addresses and public keys that a new member needs.

    `grant_keys` and `witnesses` return the keys that are trusted now, and `tariff` returns the
    tariff of a region.
    """

    trust_domain: str
    endpoints: Sequence[str]
    join_endpoints: Sequence[str]
    grant_keys: Callable[[], Sequence[str]]
    witnesses: Callable[[], Sequence[str]]
    tariff: Callable[[str], PriceList]

    def to_pb(self, region: str = "") -> pb.FederationAccess:
        """Convert to a message for a region, or for a user if `region` is empty."""
        return pb.FederationAccess(
            trust_domain=self.trust_domain,
            endpoints=self.endpoints,
            grant_keys=self.grant_keys(),
            witnesses=self.witnesses(),
            price_version=self.tariff(region).version if region else "",
            currency=self.tariff(region).currency.replace(NO_PRICES.currency, ""),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class EnrollmentContext(BaseEnrollment):
    """State shared by the enrollment handlers.

    `record_of` returns a region's committed record, or None. A replica without a CA has no
    `ca`; it still serves WhoAmI and bans.
    """

    access: MemberAccess
    record_of: Callable[[str], RegionRecord | None]
    audit: Callable[[AuditEntry], None]
    ca: CertificateIssuer | None = None

    @property
    def issuer(self) -> CertificateIssuer:
        """The certificate issuer. Raises CONFIG_INVALID if no CA is configured."""
        if self.ca is None:
            raise error(
                Reason.CONFIG_INVALID,
                "This replica has no CA key, so it cannot issue certificates.",
                remedy="Set enrollment.ca_dir and enrollment.listen in its configuration.",
            )
        return self.ca

    def user_credentials(self, issuance: Issuance) -> pb.Credentials:
        """Return a certificate with the trust anchors, and the addresses that refresh it."""
        return credentials_to_pb(issuance, self.issuer.trust_pem, b"", self.access.join_endpoints)

    def check_region(self, region: str) -> None:
        """Raise PERMISSION_DENIED if the region was removed. Removal is permanent."""
        record = self.record_of(region)
        if record is not None and record.state is RegionState.REMOVED:
            raise error(
                Reason.PERMISSION_DENIED,
                f"Region {region} was permanently removed from the federation.",
                remedy="Join under another id.",
                metadata={"region": region},
            )
