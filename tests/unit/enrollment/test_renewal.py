"""Self-issued certificates stay valid for peers when the local clock is wrong."""

from pathlib import Path
from random import Random

from cryptography import x509

from intertie.identity.authority import to_pem, trust_domain_of
from intertie.identity.load import REGION_TRUST, IdentityDirectory
from intertie.transport.renewal import self_renewal
from tests.support.clock import FakeClock
from tests.support.pki import federation_pki

DAY_S = 86_400


async def test_certificate_renewed_by_a_fast_clock_is_valid_for_peers(
    tmp_path: Path,
) -> None:
    clock, ahead = FakeClock(), FakeClock()
    pki = federation_pki(tmp_path, clock=clock)
    path = pki.directory("federation/r1")
    identity = IdentityDirectory(path, pki.trust_domain)
    ahead.advance(9 * DAY_S)
    renewal = self_renewal(identity, lambda: pki.root, ahead, Random(1), lambda: False)
    assert renewal.is_due
    await renewal.renew()
    assert not renewal.is_due
    pki.check()(identity.current.cert_pem, clock.now())


async def test_a_region_replaces_the_single_anchor_of_version_0_6(tmp_path: Path) -> None:
    clock = FakeClock()
    pki = federation_pki(tmp_path, clock=clock, regions=["eu"])
    path = pki.directory("eu:scheduler")
    first, _ = x509.load_pem_x509_certificates((path / REGION_TRUST).read_bytes())
    assert trust_domain_of(first) == pki.trust_domain, "a joining node reads only the first"
    (path / REGION_TRUST).write_bytes(to_pem(first))
    identity = IdentityDirectory(path, pki.trust_domain)
    renewal = self_renewal(identity, lambda: pki.regions["eu"], clock, Random(1), lambda: True)
    assert renewal.is_due
    await renewal.renew()
    assert not renewal.is_due


async def test_expired_certificate_is_renewed_again_after_the_clock_is_confirmed(
    tmp_path: Path,
) -> None:
    clock = FakeClock()
    pki = federation_pki(tmp_path, clock=clock)
    identity = IdentityDirectory(pki.directory("federation/r1"), pki.trust_domain)
    began_ms = identity.current.identity.not_before_ms
    clock.advance(90 * DAY_S)
    confirmations: list[bool] = []
    renewal = self_renewal(
        identity, lambda: pki.root, clock, Random(1), lambda: bool(confirmations)
    )
    await renewal.renew()
    assert identity.current.identity.not_before_ms == began_ms
    assert not renewal.is_due
    confirmations.append(True)
    assert renewal.is_due
    await renewal.renew()
    assert not renewal.is_due
    assert identity.current.identity.not_before_ms > began_ms


async def test_certificate_from_the_future_is_replaced(tmp_path: Path) -> None:
    clock, ahead = FakeClock(), FakeClock()
    pki = federation_pki(tmp_path, clock=clock)
    identity = IdentityDirectory(pki.directory("federation/r1"), pki.trust_domain)
    ahead.advance(DAY_S // 3)
    # A peer on the same host confirms the wrong clock. Afterwards, no peer can connect.
    await self_renewal(identity, lambda: pki.root, ahead, Random(1), lambda: True).renew()
    renewal = self_renewal(identity, lambda: pki.root, clock, Random(1), lambda: False)
    assert renewal.is_due
    await renewal.renew()
    pki.check()(identity.current.cert_pem, clock.now())
