"""OpenSSL, which HAProxy uses, accepts the chains of rotated CAs and sees bans of credentials."""

import ssl
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from intertie.base.clock import SystemClock
from intertie.identity.authority import (
    Authority,
    create_intermediate,
    create_regional,
    create_root,
    new_key,
    region_trust_pem,
)
from intertie.identity.issue import issue
from intertie.identity.load import CERT, KEY, PENDING_KEY, key_to_pem, load, write_identity
from intertie.identity.rotation import retire_roots, rotate_region, rotate_root
from intertie.identity.serials import serial_prefix
from intertie.identity.spiffe import parse
from regional.adapters.serving.files import _serial_pattern

TD = "intertie.example"
USER, SCHEDULER = f"spiffe://{TD}/admin/ann", f"spiffe://eu.{TD}/scheduler"


def write(path: Path, ca: Authority, subject: str, serial: str = "") -> None:
    key, now = new_key(), SystemClock().now()
    write_identity(path, key, issue(ca, parse(subject, TD), key.public_key(), now, serial=serial))


def handshake(identity: Path, trust_pem: bytes) -> None:
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(identity / CERT, identity / KEY)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    client.load_verify_locations(cadata=trust_pem.decode())
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    connecting, accepting = client.wrap_bio(down, up), server.wrap_bio(up, down, server_side=True)
    for side in (connecting, accepting):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    connecting.do_handshake()


GO_VERIFY = """
package main

import ("crypto/tls"; "crypto/x509"; "fmt"; "os")

func main() {
    pair, _ := tls.LoadX509KeyPair(os.Args[1]+"/cert.pem", os.Args[1]+"/key.pem")
    leaf, _ := x509.ParseCertificate(pair.Certificate[0])
    anchors, _ := os.ReadFile(os.Args[1] + "/region-trust.pem")
    roots := x509.NewCertPool()
    roots.AppendCertsFromPEM(anchors)
    _, err := leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: os.Args[2]})
    fmt.Print(err)
}
"""


def test_go_accepts_the_anchors_of_a_region(tmp_path: Path) -> None:
    """Go 1.19 also applies the name constraint of an anchor to that anchor's own names."""
    now = SystemClock().now()
    write(tmp_path / "eu", create_regional(create_root(TD, now), "eu", now), SCHEDULER)
    (tmp_path / "main.go").write_text(GO_VERIFY)
    command = ["go", "run", "main.go", "eu", f"scheduler.eu.{TD}"]
    assert subprocess.check_output(command, cwd=tmp_path, text=True) == "<nil>"


def test_old_and_new_anchors_accept_certificates_after_two_rotations(tmp_path: Path) -> None:
    now = SystemClock().now()
    first = create_root(TD, now)
    second = rotate_root(first, now)
    third = rotate_root(second, now)
    signer = create_intermediate(third, now)
    region = create_regional(signer, "eu", now)
    rotated = rotate_region(rotate_region(region, now), now)
    write(tmp_path / "user", signer, USER)
    write(tmp_path / "eu", rotated, SCHEDULER)
    for root in (first, second, third, retire_roots(third)):
        handshake(tmp_path / "user", root.trust_pem)
        handshake(tmp_path / "eu", region_trust_pem(root))
    for anchor in (region, rotated):
        handshake(tmp_path / "eu", region_trust_pem(anchor))
    write(tmp_path / "old", first, USER)
    handshake(tmp_path / "old", third.trust_pem)
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(tmp_path / "old", retire_roots(third).trust_pem)


def test_gateway_pattern_of_a_credential_matches_its_certificates(tmp_path: Path) -> None:
    prefix = serial_prefix("0123456789abcdef")
    write(tmp_path, create_root(TD, SystemClock().now()), USER, prefix + "0" * 16)
    cert = x509.load_pem_x509_certificate(load(tmp_path, TD).cert_pem)
    der = cert.public_bytes(Encoding.DER).hex().upper()
    assert _serial_pattern(prefix) in der
    assert _serial_pattern(prefix + "0" * 16) in der
    assert _serial_pattern(serial_prefix("f" * 16)) not in der


def test_identity_loads_after_a_crash_in_the_middle_of_a_renewal(tmp_path: Path) -> None:
    write(tmp_path, create_root(TD, SystemClock().now()), USER)
    expected = load(tmp_path, TD)
    (tmp_path / KEY).rename(tmp_path / PENDING_KEY)
    (tmp_path / KEY).touch(0o600)
    (tmp_path / KEY).write_bytes(key_to_pem(new_key()))
    assert load(tmp_path, TD) == expected
