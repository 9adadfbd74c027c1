"""Whose certificate has ended is told the command that gets another."""

import pytest

from intertie.enrollment.expiry import expiry_error
from intertie.errors import Reason
from intertie.pki.profile import DAY_MS, REGIONAL_CA_TTL_MS
from intertie.ports import Now
from intertie.values import changed
from tests.support.pki import FederationPki


@pytest.mark.parametrize(
    ("who", "command"),
    [
        ("eu:node/n1", "an operator of eu runs `intertie token create --role node --name n1`"),
        ("project/genome/bob", "`intertie token create --role client --project genome --name bob`"),
        ("admin/root", "`intertie token create --role admin --name root`"),
        ("billing/sap", "`intertie token create --role billing --name sap`"),
        ("eu:operator/owner", "spiffe://eu.intertie.example/operator/owner --region eu"),
        ("eu:scheduler", "spiffe://eu.intertie.example/scheduler --region eu --host HOST"),
        ("federation/r1", "spiffe://intertie.example/federation/r1 --host HOST"),
    ],
)
def test_whose_certificate_has_ended_is_told_the_command_that_gets_another(
    pki: FederationPki, now: Now, who: str, command: str
) -> None:
    own = pki.identity(who)
    assert expiry_error(own, now) is None
    told = expiry_error(own, changed(now, utc_ms=now.utc_ms + 2 * DAY_MS))
    assert told is not None
    assert told.reason is Reason.CERTIFICATE_EXPIRED
    assert str(own.path) in told.message
    assert command in told.remedy
    assert f"intertie ca issue CA {own.path} spiffe://" in told.remedy


def test_the_end_of_a_regions_ca_is_told_before_that_of_what_it_issued(
    pki: FederationPki, now: Now
) -> None:
    later = changed(now, utc_ms=now.utc_ms + REGIONAL_CA_TTL_MS)
    told = expiry_error(pki.identity("eu:scheduler"), later)
    assert told is not None
    assert told.message.startswith("The certificate of the CA of eu ended at ")
    assert "intertie rejoin --endpoint HOST:PORT --dir DIR" in told.remedy
