"""Read and write a CA directory: `ca-key.pem`, `ca.pem`, `chain.pem` and `root.pem`.

A CA of the federation keeps the CA that certifies regions in the subdirectory `regions/`.
"""

from dataclasses import replace
from pathlib import Path

from cryptography import x509

from intertie.base import lookup
from intertie.identity.authority import Authority, to_pem
from intertie.identity.files import (
    file_error,
    make_private_directory,
    make_replacement_directory,
    read_private,
    read_public,
    write_private,
)
from intertie.identity.load import key_to_pem, load_tls_key
from intertie.identity.spiffe import check_trust_domain, region_trust_domain

CA_KEY, CA_CERT, CHAIN, ROOT_CERT = "ca-key.pem", "ca.pem", "chain.pem", "root.pem"
REGION_ISSUER, OLD_ANCHORS = "regions", "old-anchors.pem"
_RESTORE = "Restore the CA directory, or create a new one with intertie admin ca init."


def write_authority(path: Path, authority: Authority) -> None:
    """Write a new CA directory.

    Raises:
        IntertieError: ALREADY_EXISTS if the directory already has a CA key.
    """
    make_private_directory(path)
    write_private(path / CA_KEY, key_to_pem(authority.key), replace=False)
    write_certificates(path, authority)
    if authority.region_issuer is not None:
        write_authority(path / REGION_ISSUER, authority.region_issuer)


def replace_authority(path: Path, authority: Authority, suffix: str) -> str:
    """Replace a CA directory as a whole. Return the backup, whose name ends in `suffix`."""
    path = path.resolve()
    staged, backup = (path.with_name(f"{path.name}.{age}-{suffix}") for age in ("new", "old"))
    make_replacement_directory(staged, path)
    write_authority(staged, authority)
    path.rename(backup)
    staged.rename(path)
    return str(backup)


def write_certificates(path: Path, authority: Authority) -> None:
    """Write a CA's certificates, replacing existing ones."""
    write_private(path / ROOT_CERT, authority.trust_pem)
    write_private(path / OLD_ANCHORS, to_pem(*authority.old_anchors))
    write_private(path / CHAIN, to_pem(*authority.chain))
    write_private(path / CA_CERT, to_pem(authority.cert))


def load_authority(path: Path, federation: str, region: str | None = None) -> Authority:
    """Load the federation's CA, or the CA of `region`.

    Raises:
        IntertieError: CONFIG_INVALID, with the name of the invalid file.
    """
    check_trust_domain(federation)
    if region is not None:
        region_trust_domain(region, federation)
        return _load(path, federation, region)
    authority = _load(path, federation, None)
    if not lookup.is_dir(path / REGION_ISSUER):
        raise file_error(
            path,
            f"is not a CA of the federation: it has no directory {REGION_ISSUER}/",
            f"For the CA of a region, pass --region. Otherwise: {_RESTORE}",
        )
    return replace(authority, region_issuer=_load(path / REGION_ISSUER, federation, None))


def _load(path: Path, federation: str, region: str | None) -> Authority:
    key = load_tls_key(path / CA_KEY, read_private(path / CA_KEY))
    cert = _certificate(path / CA_CERT)
    chain = _chain(path / CHAIN)
    root = _certificate(path / ROOT_CERT)
    if key.public_key() != cert.public_key():
        raise file_error(path / CA_KEY, f"is not the key of {path / CA_CERT}", _RESTORE)
    old_roots, old_anchors = _chain(path / ROOT_CERT)[1:], _chain(path / OLD_ANCHORS)
    return Authority(key, cert, chain, root, federation, region, None, old_roots, old_anchors)


def _certificate(path: Path) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(read_public(path))
    except ValueError as exc:
        raise file_error(path, "contains no PEM certificate", _RESTORE) from exc


def _chain(path: Path) -> tuple[x509.Certificate, ...]:
    if not lookup.exists(path):
        return ()
    pem = read_public(path)
    if not pem.strip():
        return ()
    try:
        return tuple(x509.load_pem_x509_certificates(pem))
    except ValueError as exc:
        raise file_error(path, "contains no PEM certificates", _RESTORE) from exc
