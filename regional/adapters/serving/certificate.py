"""The certificate for callers of services: the operator's public one, or one of the region's CA."""

import ssl
from functools import lru_cache
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from intertie.base import lookup
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.errors import Reason, error
from intertie.formats.text import format_time
from intertie.identity.authority import is_issued_by, to_pem
from intertie.identity.ca_files import load_authority
from intertie.identity.files import write_private
from intertie.identity.issue import build_leaf
from intertie.identity.load import TlsCredentials
from intertie.model.condition import Condition
from intertie.transport.renewal import hosts_of

_WARNING_SHARE = 0.1
"""ACME clients renew when a third of the lifetime is left, so at this share they have failed."""

_log = logger(__name__)


@lru_cache(maxsize=1)
def single_host_pem(
    credentials: TlsCredentials, host: str, ca_dir: Path | None, trust_domain: str
) -> str:
    """Return the scheduler's chain and key without its other hosts, or "" to use them as they are.

    A caller's bundle trusts the region only for `host`, and rejects a certificate that names more.
    """
    identity = credentials.identity
    assert identity.spiffe_id is not None, "a scheduler has an ID"
    if set(hosts_of(credentials.cert_pem)) <= {host, identity.spiffe_id.dns_name}:
        return ""
    leaf = x509.load_pem_x509_certificate(credentials.cert_pem)
    ca = load_authority(ca_dir, trust_domain, identity.region) if ca_dir else None
    if ca is None or not is_issued_by(leaf, ca.cert):
        _log.warning(
            "callers of services reject a certificate for other hosts; set enrollment.ca_dir",
            host=host,
        )
        return ""
    key = leaf.public_key()
    assert isinstance(key, ec.EllipticCurvePublicKey), "the CA certifies only such keys"
    valid_ms = (identity.not_before_ms, identity.not_after_ms)
    cert = build_leaf(ca, identity.spiffe_id, key, valid_ms, [host])
    return (to_pem(cert, *ca.chain) + credentials.key_pem).decode()


class PublicCertificate:
    """Keeps the last usable certificate for `host`, also across restarts, in `state_dir`.

    Raises:
        IntertieError: CONFIG_INVALID if the files are not usable, and have never been.
    """

    def __init__(
        self, cert_file: Path, key_file: Path, host: str, state_dir: Path, clock: Clock
    ) -> None:
        self._files = (cert_file, key_file)
        self._host = host.lower()
        self._saved = state_dir / "public-certificate.pem"
        self._clock = clock
        self._pem = self._saved.read_text("utf-8") if lookup.exists(self._saved) else ""
        self._accepted = ""
        """What this process has checked. The saved certificate may be for an earlier host."""
        self._problem = ""
        if not self.refresh():
            raise error(
                Reason.CONFIG_INVALID,
                f"gateway.cert_file: {self._problem}.",
                remedy="Set gateway.cert_file to the full chain, and gateway.key_file to its key.",
            )

    def refresh(self) -> str:
        """Read the files, and return the chain and key to serve, as PEM."""
        try:
            texts = [file.read_text("utf-8").strip() for file in dict.fromkeys(self._files)]
            if (pem := "\n".join(texts) + "\n") != self._accepted:
                if not all(map(_is_complete, texts)):
                    raise ValueError("a file is incomplete or is not PEM")
                self._check_chain(pem)
                self._save(pem)
                self._pem = self._accepted = pem
                _log.info("loaded the public certificate")
            self._problem = ""
        except (OSError, ValueError, x509.ExtensionNotFound) as exc:
            if str(exc) != self._problem:
                _log.warning("cannot load the public certificate", error=str(exc))
            self._problem = str(exc)
        return self._pem

    def condition(self, subject: str) -> Condition:
        """Return a condition that fails if the files are not usable, or a renewal is overdue."""
        start_ms, end_ms = _validity_ms(x509.load_pem_x509_certificate(self.refresh().encode()))
        is_fresh = end_ms - self._clock.now().utc_ms > _WARNING_SHARE * (end_ms - start_ms)
        have = f"valid until {format_time(end_ms)}"
        if self._problem:
            have = f"gateway.cert_file: {self._problem}; serving the previous one, {have}"
        return Condition(
            subject=subject,
            name="public certificate",
            need="usable and renewed in time",
            have=have,
            passed=is_fresh and not self._problem,
            runbook="The public certificate is not renewed",
        )

    def _check_chain(self, pem: str) -> None:
        leaf, *issuers = x509.load_pem_x509_certificates(pem.encode())
        start_ms, end_ms = _validity_ms(leaf)
        now_ms = self._clock.now().utc_ms
        if now_ms >= end_ms:
            raise ValueError(f"the certificate expired at {format_time(end_ms)}")
        if now_ms < start_ms:
            raise ValueError(f"the certificate is not valid before {format_time(start_ms)}")
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        wildcard = f"*.{self._host.partition('.')[2]}"
        if not any(str(name.value).lower() in (self._host, wildcard) for name in names):
            raise ValueError(
                f"the certificate does not name {self._host} (gateway.services_advertise)"
            )
        # A file that ends after its first certificate looks complete.
        if self._pem and not issuers:
            for previous in x509.load_pem_x509_certificates(self._pem.encode())[1:]:
                if previous.subject == leaf.issuer != previous.issuer:
                    raise ValueError("the intermediate certificate is missing")

    def _save(self, pem: str) -> None:
        """Save what OpenSSL accepts. With anything else, HAProxy would refuse every reload."""
        candidate = self._saved.with_suffix(".new")
        write_private(candidate, pem.encode())
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(candidate, password="")
        except ssl.SSLError as exc:
            candidate.unlink()
            raise ValueError("the key does not match, is too weak or has a password") from exc
        candidate.replace(self._saved)


def _is_complete(pem: str) -> bool:
    last_line = pem.rpartition("\n")[2]
    return last_line.startswith("-----END ") and last_line.endswith("-----")


def _validity_ms(certificate: x509.Certificate) -> tuple[int, int]:
    return (
        int(certificate.not_valid_before_utc.timestamp() * 1000),
        int(certificate.not_valid_after_utc.timestamp() * 1000),
    )
