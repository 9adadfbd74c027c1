"""Export when the certificate of a process and its CAs expire."""

from cryptography import x509

from intertie.identity.load import IdentityDirectory, TlsCredentials
from serverlib.telemetry.metrics import CA_EXPIRY, CERTIFICATE_EXPIRY, CERTIFICATE_START
from serverlib.telemetry.registry import Metrics


def export_expiry(metrics: Metrics, identity: IdentityDirectory) -> None:
    """Register gauges that are computed on each scrape. Idempotent."""
    latest = identity.latest
    metrics.gauge(CERTIFICATE_START).set_function(lambda: latest().identity.not_before_ms / 1000)
    metrics.gauge(CERTIFICATE_EXPIRY).set_function(lambda: latest().identity.not_after_ms / 1000)
    metrics.gauge(CA_EXPIRY, "root").set_function(lambda: max(_expiries_s(latest().trust_pem)))
    metrics.gauge(CA_EXPIRY, "issuer").set_function(lambda: _issuer_expiry_s(latest()))


def _issuer_expiry_s(credentials: TlsCredentials) -> float:
    # After a rotation a bundle also has the old anchors, so only its newest one counts.
    anchor_s = max(_expiries_s(credentials.region_trust_pem or credentials.trust_pem))
    return min([anchor_s, *_expiries_s(credentials.cert_pem)[1:]])


def _expiries_s(pem: bytes) -> list[float]:
    return [cert.not_valid_after_utc.timestamp() for cert in x509.load_pem_x509_certificates(pem)]
