"""Read the identity in a certificate, and check that it is a valid leaf.

TLS accepts certificates that Intertie must reject: a leaf with two URI SANs (X509-SVID section 4),
or a CA used as a leaf.
"""

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from intertie.errors import IntertieError, Reason, error
from intertie.identity.identity import Identity
from intertie.identity.location import location_of
from intertie.identity.spiffe import parse

_REISSUE = "Issue the certificate again (intertie admin ca issue), or join again."


def read_leaf(leaf_pem: bytes, federation: str) -> Identity:
    """Parse the identity in a leaf certificate, without checking its expiry or bans.

    Raises:
        IntertieError: IDENTITY_INVALID, with the violated rule.
    """
    try:
        leaf = x509.load_pem_x509_certificate(leaf_pem)
        extensions = leaf.extensions
    except (ValueError, x509.DuplicateExtension) as exc:
        raise _invalid("The certificate cannot be parsed.") from exc
    _check_is_leaf(extensions)
    uris = _uris(extensions)
    if len(uris) != 1:
        raise _invalid(f"The certificate has {len(uris)} URI names; exactly one is allowed.")
    return Identity.of(
        parse(uris[0], federation),
        serial=f"{leaf.serial_number:x}",
        not_before_ms=int(leaf.not_valid_before_utc.timestamp()) * 1000,
        not_after_ms=int(leaf.not_valid_after_utc.timestamp()) * 1000,
        location=location_of(leaf),
    )


def _uris(extensions: x509.Extensions) -> list[str]:
    try:
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return names.get_values_for_type(x509.UniformResourceIdentifier)


def _check_is_leaf(extensions: x509.Extensions) -> None:
    try:
        constraints = extensions.get_extension_for_class(x509.BasicConstraints).value
        usage = extensions.get_extension_for_class(x509.KeyUsage).value
        purposes = extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound as exc:
        raise _invalid(f"The certificate lacks the extension {exc.oid.dotted_string}.") from exc
    if constraints.ca or usage.key_cert_sign or usage.crl_sign:
        raise _invalid("The certificate is a CA; an identity must be a leaf certificate.")
    if not usage.digital_signature:
        raise _invalid("The certificate's key usage lacks digitalSignature.")
    if ExtendedKeyUsageOID.CLIENT_AUTH not in purposes:
        raise _invalid("The certificate's extended key usage lacks clientAuth.")


def _invalid(message: str) -> IntertieError:
    return error(Reason.IDENTITY_INVALID, message, remedy=_REISSUE)
