"""Which expired certificates a join port recognizes as its own, also after a CA rotation."""

from dataclasses import replace

from cryptography import x509

from intertie.base.interfaces import Now
from intertie.identity.authority import (
    Authority,
    create_intermediate,
    create_regional,
    create_root,
    new_key,
    to_pem,
)
from intertie.identity.issue import build_leaf, create_csr, issue
from intertie.identity.key_proof import sign_request
from intertie.identity.rotation import retire_roots, rotate_root
from intertie.identity.spiffe import SpiffeId, parse
from serverlib.identity.key_proof import verify_request

DOMAIN = "intertie.example"
ADMIN = parse(f"spiffe://{DOMAIN}/admin/root", DOMAIN)


def is_recognized(
    signer: Authority, current: Authority, now: Now, subject: SpiffeId = ADMIN
) -> bool:
    key, csr_pem = new_key(), create_csr(new_key())
    issued = issue(signer, subject, key.public_key(), now)
    presented = issued.cert_pem + issued.chain_pem
    return verify_request(current, presented, csr_pem, sign_request(key, csr_pem)).is_issued_here


def test_earlier_intermediate_counts_until_its_root_is_retired(now: Now) -> None:
    root = create_root(DOMAIN, now)
    first, new_root = create_intermediate(root, now), rotate_root(root, now)
    assert is_recognized(first, create_intermediate(root, now), now)
    assert is_recognized(first, create_intermediate(new_root, now), now)
    assert not is_recognized(first, create_intermediate(retire_roots(new_root), now), now)


def test_neither_a_user_nor_a_region_can_act_as_an_earlier_intermediate(now: Now) -> None:
    root, key = create_root(DOMAIN, now), new_key()
    user = parse(f"spiffe://{DOMAIN}/project/demo/eve", DOMAIN)
    leaf = x509.load_pem_x509_certificate(issue(root, user, key.public_key(), now).cert_pem)
    current = create_intermediate(root, now)
    assert not is_recognized(replace(root, key=key, cert=leaf, chain=(leaf,)), current, now)
    assert not is_recognized(replace(create_regional(root, "eu", now), region=None), current, now)


def test_a_region_does_not_refresh_what_the_federations_root_has_issued(now: Now) -> None:
    root = create_root(DOMAIN, now)
    region = create_regional(root, "eu", now)
    operator = parse(f"spiffe://eu.{DOMAIN}/operator/o", DOMAIN)
    assert is_recognized(region, region, now, operator)
    key, csr_pem = new_key(), create_csr(new_key())
    forged = to_pem(build_leaf(root, operator, key.public_key(), (0, now.utc_ms), ()))
    assert not verify_request(region, forged, csr_pem, sign_request(key, csr_pem)).is_issued_here
