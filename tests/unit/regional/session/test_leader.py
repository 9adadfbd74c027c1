"""The words of an owner of the federation that another one followed count for nothing."""

from intertie.model.federation_session import CancelRun, LeaseGrant
from intertie.model.token import Epoch
from intertie.store.codec import decoder, encode
from regional.domain.effects import Alarm, CloseFederationSession
from regional.domain.events import FederationConnected, FederationMessage, RenewalSent
from regional.domain.rows import LEADER
from regional.domain.session import Leader
from tests.support.regional import Ask, Region


def _dialled(region: Region, link: int, shard_epoch: int, generation: int = 1) -> list[object]:
    up = FederationConnected(
        session_id=link, replica=f"r{link}", generation=generation, shard_epoch=shard_epoch
    )
    return region.do(up)  # type: ignore[no-any-return]  # of a test's region


def test_an_owner_that_was_followed_by_another_is_hung_up_on_with_an_alarm(region: Region) -> None:
    _dialled(region, 901, shard_epoch=7)
    alarm, hang_up = _dialled(region, 902, shard_epoch=6)
    assert isinstance(alarm, Alarm)
    assert alarm.kind == "owner_replaced"
    assert isinstance(hang_up, CloseFederationSession)
    assert hang_up.session_id == 902


def test_its_leases_assignments_and_cancels_change_nothing(region: Region, ask: Ask) -> None:
    _dialled(region, 901, shard_epoch=7)
    region.link = 901
    region.assign(ask.moving())
    rows = dict(region.rows)
    _dialled(region, 902, shard_epoch=6)
    region.link = 902
    region.do(RenewalSent(seq=5, sent_ns=region.now_ns))
    region.do(FederationMessage(session_id=902, message=LeaseGrant(seq=5, lease_ms=60_000)))
    region.assign(ask.moving())
    (task,) = (run.task for run in region.core.runs.values())
    stop = CancelRun(task=task, epoch=Epoch(1, 1), reason="a newer run exists", superseded=True)
    region.said(stop)
    assert region.rows == rows
    assert region.core.session.lease_left_ms() == 0


def test_the_newest_owner_is_remembered_over_a_restart(region: Region) -> None:
    _dialled(region, 901, shard_epoch=7)
    kept = region.rows[LEADER, "only"]
    assert decoder(Leader)(encode(kept)) == kept
    region.restart()
    assert any(isinstance(e, CloseFederationSession) for e in _dialled(region, 902, shard_epoch=6))


def test_a_new_generation_is_beyond_every_epoch_of_the_one_before(region: Region) -> None:
    _dialled(region, 901, shard_epoch=7)
    _dialled(region, 902, shard_epoch=1, generation=2)
    assert region.core.session.id == 902
    assert any(isinstance(e, CloseFederationSession) for e in _dialled(region, 903, shard_epoch=8))


def test_a_replica_that_says_no_epoch_is_taken_as_it_is(region: Region) -> None:
    """As those of an earlier version."""
    _dialled(region, 901, shard_epoch=7)
    _dialled(region, 902, shard_epoch=0)
    assert region.core.session.id == 902
