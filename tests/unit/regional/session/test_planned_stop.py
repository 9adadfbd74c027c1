"""Before a planned stop, the federation can answer a renewal again with a longer lease."""

from regional.domain.events import RenewalSent
from serverlib.model.federation_session import LeaseGrant
from tests.support.regional import (
    Region,
)


def test_second_grant_for_the_newest_renewal_extends_the_lease(region: Region) -> None:
    region.connect_federation(lease_ms=0)
    region.handle(RenewalSent(seq=4, sent_ns=region.now_ns))
    region.advance_ms(1_000)
    region.from_federation(LeaseGrant(seq=4, lease_ms=10_000))
    region.from_federation(LeaseGrant(seq=4, lease_ms=20_000))
    assert region.core.sessions.own.lease_left_ms() == 20_000 - 1_000 - 1_000
    region.from_federation(LeaseGrant(seq=4, lease_ms=10_000))
    assert region.core.sessions.own.lease_left_ms() == 18_000, (
        "a late grant does not shorten the lease"
    )


def test_grant_for_an_older_renewal_is_ignored(region: Region) -> None:
    region.connect_federation(lease_ms=0)
    for seq in (4, 5):
        region.handle(RenewalSent(seq=seq, sent_ns=region.now_ns))
    region.from_federation(LeaseGrant(seq=5, lease_ms=10_000))
    region.from_federation(LeaseGrant(seq=4, lease_ms=90_000))
    assert region.core.sessions.own.lease_left_ms() == 9_000
