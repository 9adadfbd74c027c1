"""Replica sessions in etcd, and the checks that stop two processes from sharing state."""

from pathlib import Path
from typing import Any

import pytest

from federation.adapters.replica_session import ReplicaSession, remember_incarnation
from intertie.base.clock import SystemClock
from intertie.errors import IntertieError, Reason
from intertie.model.spec import TaskSpec
from serverlib.etcd.interface import WriteKey
from serverlib.identity.bans import Bans
from tests.support.memory_etcd import MemoryEtcd
from tests.support.regional_harness import RegionHarness, publisher_of
from tests.support.waiting import consistently, eventually


def _session(
    etcd: MemoryEtcd, incarnation: str, earlier: tuple[str, ...] = (), bans: Bans | None = None
) -> tuple[ReplicaSession, list[bool]]:
    taken: list[bool] = []
    session = ReplicaSession(
        etcd,
        SystemClock(),
        "replicas/r/session",
        incarnation,
        bans=Bans() if bans is None else bans,
        earlier=earlier,
        ttl_s=2,
        on_taken=lambda: taken.append(True),
    )
    session.start()
    return session, taken


@pytest.mark.short_leases
async def test_second_process_of_a_replica_is_rejected_with_an_alarm() -> None:
    etcd = MemoryEtcd(SystemClock())
    first, first_taken = _session(etcd, "r1")
    await eventually(lambda: first.is_held, what="the session")
    second, second_taken = _session(etcd, "r2")
    await eventually(lambda: second_taken, what="the alarm")
    await consistently(lambda: first.is_held and not second.is_held, 0.2)
    assert not first_taken
    await second.stop()
    await first.stop()


async def test_restart_from_the_same_state_directory_takes_over_immediately(tmp_path: Path) -> None:
    etcd = MemoryEtcd(SystemClock())
    assert remember_incarnation(tmp_path, "r1") == ()
    killed, _ = _session(etcd, "r1")
    await eventually(lambda: killed.is_held, what="the session")
    earlier = remember_incarnation(tmp_path, "r2")
    assert earlier == ("r1",)
    successor, taken = _session(etcd, "r2", earlier)
    await eventually(lambda: successor.is_held, what="the takeover")
    assert not taken
    await successor.stop()
    await killed.stop()


async def test_replica_watches_the_ban_list() -> None:
    etcd, bans = MemoryEtcd(SystemClock()), Bans()
    session, _ = _session(etcd, "r1", bans=bans)
    node = "spiffe://eu.intertie.example/node/n1"
    await etcd.txn((), (WriteKey(f"bans/id/{node}", b""), WriteKey("bans/serial/0aB", b"")))
    await eventually(lambda: bans.ids, what="the ban")
    await eventually(lambda: bans.serials, what="the other ban")
    assert bans.ids == {node}
    assert bans.serials == {"ab"}
    await session.stop()


async def test_only_recent_incarnations_are_stored(tmp_path: Path) -> None:
    for n in range(20):
        earlier = remember_incarnation(tmp_path, f"r{n}")
    assert earlier[-1] == "r18"
    assert len(earlier) <= 9


async def test_two_schedulers_cannot_use_one_state_directory(harness: RegionHarness) -> None:
    await harness.start()
    with pytest.raises(IntertieError) as refusal:
        await harness.start()
    assert refusal.value.reason is Reason.STATE_DIR_IN_USE


async def test_port_in_use_is_reported(harness: RegionHarness) -> None:
    application = await harness.start()
    harness.overrides |= {"listen": application.address, "state_dir": str(harness.path / "other")}
    with pytest.raises(IntertieError) as refusal:
        await harness.start()
    assert refusal.value.reason is Reason.PORT_IN_USE


async def test_lost_log_key_is_not_silently_replaced(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    application = await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    harness.federation.assign("eu", spec)
    await eventually(lambda: agent.runs, what="the start")
    await eventually(lambda: publisher_of(application).cosigned_size > 0, what="the first leaf")
    await application.stop()
    (harness.state / "keys" / "log.key").unlink()
    with pytest.raises(IntertieError) as refusal:
        await harness.start()
    assert refusal.value.reason is Reason.CONFIG_INVALID
    assert "log.key" in str(refusal.value)


@pytest.mark.short_leases
async def test_stale_session_is_waited_out_and_a_live_one_is_a_rival() -> None:
    etcd, key = MemoryEtcd(SystemClock()), "replicas/r/session"
    await etcd.txn((), (WriteKey(key, b"crashed", (await etcd.grant(2)).lease),))
    taken: list[bool] = []
    same: Any = {"bans": Bans(), "earlier": (), "on_taken": lambda: taken.append(True)}
    restored = ReplicaSession(etcd, SystemClock(), key, "r2", ttl_s=60, **same)
    rival = ReplicaSession(etcd, SystemClock(), key, "r3", ttl_s=2, **same)
    restored.start(wait_for_expiry=True)
    await eventually(lambda: restored.is_held, what="the session")
    assert await rival.has_live_holder()
    assert not taken
    await rival.stop()
    await restored.stop()
