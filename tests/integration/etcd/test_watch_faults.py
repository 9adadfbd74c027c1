"""Watches deliver each change exactly once across restarts, freezes, partitions and compactions."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest
import structlog.testing

from serverlib.etcd import watch
from serverlib.etcd.client import EtcdClient
from serverlib.etcd.interface import KeyWritten, Resync, WriteKey
from tests.support.etcd_server import EtcdServers
from tests.support.etcd_watcher import EtcdWatcher
from tests.support.fault_proxy import FaultProxy
from tests.support.waiting import eventually, let_pass

pytestmark = [pytest.mark.heavy, pytest.mark.alone]

Connect = Callable[..., EtcdClient]


async def put(client: EtcdClient, key: str, *values: int) -> int:
    """Write the values in order and return the last revision."""
    await client.get(key)  # Unlike a write, a read is retried if the connection has broken.
    revision = 0
    for value in values:
        result = await client.txn((), (WriteKey(key, str(value).encode()),))
        revision = result.revision
    return revision


def values(watcher: EtcdWatcher) -> list[int]:
    return [int(event.entry.value) for event in watcher.events if isinstance(event, KeyWritten)]


async def test_watch_resumes_after_a_server_restart(
    single_etcd: EtcdServers, connect: Connect, direct: EtcdClient, root: str
) -> None:
    client, node = connect(*single_etcd.endpoints), single_etcd.nodes[0]
    async with EtcdWatcher(client, root) as watcher:
        await put(direct, root + "a", 0, 1)
        node.kill()
        single_etcd.start_node(node)
        await asyncio.to_thread(single_etcd.wait_healthy, node)
        await put(direct, root + "a", 2, 3)
        await watcher.until(lambda watcher: watcher.rows == {root + "a": b"3"})
    assert values(watcher) == [0, 1, 2, 3]
    assert watcher.resyncs == 1


async def test_watch_resumes_after_a_server_freeze(
    single_etcd: EtcdServers, connect: Connect, direct: EtcdClient, root: str
) -> None:
    client, node = connect(*single_etcd.endpoints), single_etcd.nodes[0]
    async with EtcdWatcher(client, root) as watcher:
        await put(direct, root + "a", 0)
        node.freeze()
        with structlog.testing.capture_logs() as logs:
            await eventually(lambda: logs)
        node.thaw()
        await put(direct, root + "a", 1)
        await watcher.until(lambda watcher: watcher.rows == {root + "a": b"1"})
    assert values(watcher) == [0, 1]
    assert watcher.resyncs == 1


async def test_changes_during_a_partition_are_delivered_in_order(
    proxy: FaultProxy, connect: Connect, direct: EtcdClient, root: str
) -> None:
    proxied = connect(proxy.endpoint)
    async with EtcdWatcher(proxied, root) as watcher:
        await put(direct, root + "a", 0)
        await watcher.until(lambda watcher: values(watcher) == [0])
        await proxy.disconnect()
        await put(direct, root + "a", *range(1, 20))
        await proxy.open()
        await watcher.until(lambda watcher: watcher.rows == {root + "a": b"19"})
    assert values(watcher) == list(range(20))
    assert watcher.resyncs == 1


async def test_watch_resyncs_after_compaction(
    proxy: FaultProxy, connect: Connect, direct: EtcdClient, root: str
) -> None:
    proxied = connect(proxy.endpoint)
    async with EtcdWatcher(proxied, root) as watcher:
        await put(direct, root + "gone", 0)
        await watcher.until(lambda watcher: values(watcher) == [0])
        await proxy.disconnect()
        await put(direct, root + "a", 1, 2)
        await direct.compact(await put(direct, root + "a", 3))
        await proxy.open()
        await watcher.until(lambda watcher: watcher.resyncs == 2)
        await put(direct, root + "a", 4)
        await watcher.until(lambda watcher: watcher.rows[root + "a"] == b"4")
    resync = [event for event in watcher.events if isinstance(event, Resync)][1]
    assert {entry.key: entry.value for entry in resync.entries} == {
        root + "a": b"3",
        root + "gone": b"0",
    }
    assert values(watcher) == [0, 4]


@pytest.mark.parametrize("later", [0, 9], ids=["behind", "beyond"])
async def test_watch_resyncs_after_a_restore(
    single_etcd: EtcdServers,
    connect: Connect,
    direct: EtcdClient,
    root: str,
    tmp_path: Path,
    later: int,
) -> None:
    node = single_etcd.nodes[0]

    async def start() -> None:
        single_etcd.start_node(node)
        await asyncio.to_thread(single_etcd.wait_healthy, node)

    await put(direct, root + "a", 0)
    node.kill()
    node.save(tmp_path / "copy")
    await start()
    proxy = FaultProxy(single_etcd.endpoints[0])
    await proxy.open()
    async with EtcdWatcher(connect(proxy.endpoint), root) as watcher:
        await put(direct, root + "a", 1, 2, 3)
        await watcher.until(lambda watcher: watcher.rows == {root + "a": b"3"})
        await proxy.disconnect()
        node.kill()
        node.restore(tmp_path / "copy")
        await start()
        if later:  # advance the revision past the cursor before the watch reconnects
            await put(direct, root + "b", *range(later))
        await proxy.open()
        await watcher.until(lambda watcher: watcher.rows[root + "a"] == b"0")
        resync = [event for event in watcher.events if isinstance(event, Resync)][-1]
        assert resync.is_older
    await proxy.disconnect()


async def test_watch_fails_over_from_an_idle_connection(
    single_etcd: EtcdServers, proxy: FaultProxy, connect: Connect, direct: EtcdClient, root: str
) -> None:
    client = connect(proxy.endpoint, *single_etcd.endpoints)
    async with EtcdWatcher(client, root) as watcher:
        await put(direct, root + "a", 0)
        await watcher.until(lambda watcher: values(watcher) == [0])
        proxy.muted = True
        await put(direct, root + "a", 1)
        await watcher.until(lambda watcher: values(watcher) == [0, 1])
    assert watcher.resyncs == 1


async def test_progress_notifications_keep_an_idle_watch_open(
    single_etcd: EtcdServers, connect: Connect, direct: EtcdClient, root: str
) -> None:
    client = connect(*single_etcd.endpoints)
    with structlog.testing.capture_logs() as logs:
        async with EtcdWatcher(client, root) as watcher:
            await let_pass(1.5, "no changes for longer than the idle timeout")
            await put(direct, root + "a", 0)
            await watcher.until(lambda watcher: values(watcher) == [0])
    assert logs == []


async def test_a_watch_starts_at_a_revision_that_exists(
    direct: EtcdClient, root: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until it does, etcd 3.5.30 answers no progress request, and an idle watch would time out."""
    batches = Mock(wraps=watch._batches)
    monkeypatch.setattr(watch, "_batches", batches)
    newest = await put(direct, root + "a", 0)
    async with EtcdWatcher(direct, root) as watcher:
        await eventually(lambda: batches.called)
        await put(direct, root + "a", 1)
        await watcher.until(lambda watcher: values(watcher) == [1])
    _, _, start_revision, _ = batches.call_args_list[0].args
    assert start_revision <= newest
