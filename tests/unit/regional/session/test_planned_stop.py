"""A lease that is answered again with more lasts longer, from when its renewal was sent."""

from intertie.model.federation_session import LeaseGrant
from regional.domain.events import RenewalSent
from tests.support.regional import Region


def test_the_newest_answered_renewal_may_be_answered_with_more(region: Region) -> None:
    region.attach_upward(lease_ms=0)
    region.do(RenewalSent(seq=4, sent_ns=region.now_ns))
    region.pass_ms(1_000)
    region.said(LeaseGrant(seq=4, lease_ms=10_000))
    region.said(LeaseGrant(seq=4, lease_ms=20_000))
    assert region.core.session.lease_left_ms() == 20_000 - 1_000 - 1_000
    region.said(LeaseGrant(seq=4, lease_ms=10_000))
    assert region.core.session.lease_left_ms() == 18_000, "a late one takes nothing back"


def test_an_older_renewal_is_answered_no_more(region: Region) -> None:
    region.attach_upward(lease_ms=0)
    for seq in (4, 5):
        region.do(RenewalSent(seq=seq, sent_ns=region.now_ns))
    region.said(LeaseGrant(seq=5, lease_ms=10_000))
    region.said(LeaseGrant(seq=4, lease_ms=90_000))
    assert region.core.session.lease_left_ms() == 9_000
