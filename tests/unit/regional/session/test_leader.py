"""The region rejects sessions of a stale federation leader."""

from intertie.base.codec import decoder, encode
from intertie.model.token import Epoch
from regional.domain.effects import Alarm, CloseFederationSession
from regional.domain.events import FederationConnected, FederationMessage, RenewalSent
from regional.domain.rows import LEADER
from regional.domain.session import Leader
from serverlib.model.federation_session import CancelRun, LeaseGrant
from tests.support.regional import (
    Region,
    move_spec,
)


def _connect(
    region: Region, session_id: int, shard_epoch: int, generation: int = 1
) -> list[object]:
    up = FederationConnected(
        session_id=session_id,
        replica=f"r{session_id}",
        generation=generation,
        shard_epoch=shard_epoch,
    )
    return region.handle(up)


def test_stale_leader_is_disconnected_with_an_alarm(region: Region) -> None:
    _connect(region, 901, shard_epoch=7)
    alarm, close = _connect(region, 902, shard_epoch=6)
    assert isinstance(alarm, Alarm)
    assert alarm.kind == "stale_leader"
    assert isinstance(close, CloseFederationSession)
    assert close.session_id == 902


def test_messages_of_a_stale_leader_are_ignored(region: Region) -> None:
    _connect(region, 901, shard_epoch=7)
    region.session_id = 901
    region.assign(move_spec())
    rows = dict(region.rows)
    _connect(region, 902, shard_epoch=6)
    region.session_id = 902
    region.handle(RenewalSent(seq=5, sent_ns=region.now_ns))
    region.handle(FederationMessage(session_id=902, message=LeaseGrant(seq=5, lease_ms=60_000)))
    region.assign(move_spec())
    (task,) = (run.task for run in region.core.runs.values())
    stop = CancelRun(task=task, epoch=Epoch(1, 1), reason="a newer run exists", superseded=True)
    region.from_federation(stop)
    assert region.rows == rows
    assert region.core.sessions.own.lease_left_ms() == 0


def test_newest_leader_survives_a_restart(region: Region) -> None:
    _connect(region, 901, shard_epoch=7)
    stored = region.rows[LEADER, "only"]
    assert decoder(Leader)(encode(stored)) == stored
    region.restart()
    assert any(isinstance(e, CloseFederationSession) for e in _connect(region, 902, shard_epoch=6))


def test_new_generation_outranks_all_earlier_epochs(region: Region) -> None:
    _connect(region, 901, shard_epoch=7)
    _connect(region, 902, shard_epoch=1, generation=2)
    assert region.core.sessions.own.id == 902
    assert any(isinstance(e, CloseFederationSession) for e in _connect(region, 903, shard_epoch=8))


def test_hello_without_an_epoch_is_accepted(region: Region) -> None:
    _connect(region, 901, shard_epoch=7)
    _connect(region, 902, shard_epoch=0)
    assert region.core.sessions.own.id == 902
