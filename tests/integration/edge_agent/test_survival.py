"""No run is lost or duplicated when an agent, supervisor or region fails."""

import asyncio
import os
import signal
from typing import Any

import pytest

from intertie.model.states import Outcome, RunState
from serverlib.model.agent_session import StartRun
from serverlib.model.evidence import Evidence
from tests.support.edge_agent_harness import Agent, Site
from tests.support.processes import alive, task_pids
from tests.support.waiting import consistently, eventually, let_pass

COUNT = "i=0; while :; do i=$((i+1)); echo $i; sleep 0.1; done"


async def spawned(site: Site, **settings: Any) -> Agent:
    agent = site.agent(**settings)
    agent.spawn()
    await site.region.attached(agent.name)
    return agent


@pytest.mark.heavy
async def test_run_survives_agent_crash(site: Site) -> None:
    agent = await spawned(site)
    command = site.command(COUNT, shell=True)
    site.region.send("n1", command)
    pid = await site.host_pid(command)
    agent.kill()
    await site.region.detached("n1")
    assert alive(pid)
    agent.spawn()
    await site.region.attached("n1")
    assert [run.task for run in site.region.hellos[-1].runs] == [command.task]
    assert (
        site.region.hellos[-1].supervisor_incarnation
        == site.region.hellos[0].supervisor_incarnation
    )
    assert alive(pid)
    site.region.stop_run("n1", command, notice_ms=2_000)
    end = await site.region.ended(command)
    assert end.pid == pid
    record = site.region.record(command)
    assert record.run_ms == end.boot_ms > 0
    assert [sample.interval for sample in record.samples] == list(range(1, len(record.samples) + 1))


@pytest.mark.heavy
async def test_run_ended_during_agent_downtime_is_reported(site: Site) -> None:
    agent = await spawned(site)
    command = site.command("echo begun; sleep 1; exit 5", shell=True)
    site.region.send("n1", command)
    pid = await site.host_pid(command)
    agent.kill()
    await eventually(lambda: not alive(pid))
    agent.spawn()
    end = await site.region.ended(command)
    assert end.exit_code == 5
    assert 1_000 <= end.boot_ms < 10_000
    assert await site.output(command) == b"begun\n"


@pytest.mark.heavy
async def test_repeated_agent_crashes_lose_no_run(site: Site) -> None:
    agent = await spawned(site)
    digest = await site.region.blobs.put(b"data")
    commands = [
        site.command("cat a; sleep 0.2", shell=True, **site.files(("a", digest, 4, 0o644)))
        for _ in range(12)
    ]
    for command in commands:
        site.region.send("n1", command)
    for _ in range(3):
        await let_pass(0.15, "the agent is killed while it is busy")
        agent.kill()
        agent.spawn()
        await site.region.attached("n1")
        held = {run.task for run in site.region.hellos[-1].runs}
        for command in commands:
            if site.region.record(command).end is None and command.task not in held:
                site.region.send("n1", command)
    for command in commands:
        end = await site.region.ended(command)
        assert end.exit_code == 0
        assert await site.output(command) == b"data"


async def test_supervisor_crash_kills_runs_and_reports_them_lost(site: Site, agent: Agent) -> None:
    command = site.command(f"(setsid sleep 300 &); {COUNT}", shell=True)
    site.region.send("n1", command)
    await site.wait_output("n1", command, b"\n2\n")
    pids = task_pids(command.task)
    assert len(pids) >= 2
    first = site.region.hellos[-1].supervisor_incarnation
    os.kill(agent.supervisor(), signal.SIGKILL)
    end = await site.region.ended(command)
    assert Evidence.LOST in end.evidence
    assert end.exit_code is None
    assert end.boot_ms > 0
    assert not any(alive(pid) for pid in pids)
    assert b"1\n" in await site.output(command)
    assert agent.supervisor_session.incarnation != first
    again = site.command("/bin/true")
    site.region.send("n1", again)
    assert (await site.region.ended(again)).exit_code == 0


@pytest.mark.heavy
async def test_agent_and_supervisor_crash_reports_runs_lost(site: Site) -> None:
    agent = await spawned(site)
    command = site.command(COUNT, shell=True)
    site.region.send("n1", command)
    pid = await site.host_pid(command)
    supervisor = agent.supervisor()
    agent.kill()
    os.kill(supervisor, signal.SIGKILL)
    await eventually(lambda: not alive(pid))
    agent.spawn()
    end = await site.region.ended(command)
    assert Evidence.LOST in end.evidence


async def test_updates_are_delivered_after_region_outage(site: Site, agent: Agent) -> None:
    command = site.command("sleep 0.5; echo done", shell=True)
    site.region.send("n1", command)
    await site.region.reported(command, RunState.RUNNING)
    await site.region.down()
    await let_pass(1.0, "the task ends while the region is down")
    await site.region.up()
    end = await site.region.ended(command)
    assert end.exit_code == 0
    assert await site.output(command) == b"done\n"
    assert site.region.hellos[-1].incarnation == site.region.hellos[0].incarnation


async def test_unacknowledged_updates_are_resent(site: Site, agent: Agent) -> None:
    site.region.acknowledges = False
    command = site.command("/bin/true")
    site.region.send("n1", command)
    await eventually(lambda: any(_is_end(m, command) for m in site.region.received))
    site.region.errors.clear()
    site.region.acknowledges = True
    await site.region.attached("n1")
    end = await site.region.ended(command)
    assert end.exit_code == 0
    assert await eventually(lambda: not list((agent.state / "runs").iterdir()))


@pytest.mark.heavy
async def test_pending_end_is_reported_after_agent_restart(
    site: Site,
) -> None:
    agent = await spawned(site)
    site.region.acknowledges = False
    command = site.command("echo done", shell=True)
    site.region.send("n1", command)
    await eventually(lambda: any(_is_end(m, command) for m in site.region.received))
    agent.child.terminate()
    assert await asyncio.to_thread(agent.child.wait, 20) == 0
    site.region.errors.clear()
    site.region.received.clear()
    site.region.acknowledges = True
    agent.spawn()
    await eventually(lambda: any(_is_end(m, command) for m in site.region.received))
    assert (await site.region.ended(command)).exit_code == 0
    assert await site.output(command) == b"done\n"
    assert [sample.interval for sample in site.region.record(command).samples] == [1]


async def test_lease_expiry_stops_move_run_but_not_stay_run(site: Site, agent: Agent) -> None:
    site.region.lease_ms = 4_500
    move = site.command(COUNT, shell=True, is_move=True, lease_ms=4_500)
    stay = site.command(COUNT, shell=True)
    for command in (move, stay):
        site.region.send("n1", command)
    moving, staying = [await site.host_pid(command) for command in (move, stay)]
    await let_pass(2.0, "longer than one lease lasts, while heartbeats renew it")
    assert alive(moving)
    await site.region.down()
    await eventually(lambda: not alive(moving), what="the supervisor stops the move run")
    assert alive(staying)
    await site.region.up()
    end = await site.region.ended(move)
    assert Evidence.DEADLINE in end.evidence
    assert alive(staying)
    site.region.stop_run("n1", stay, notice_ms=100)
    await site.region.ended(stay)


async def test_lease_expiry_stops_move_run_while_agent_is_frozen(site: Site) -> None:
    site.region.lease_ms = 4_500
    agent = await spawned(site)
    command = site.command(COUNT, shell=True, is_move=True, lease_ms=4_500)
    site.region.send("n1", command)
    pid = await site.host_pid(command)
    os.kill(agent.child.pid, signal.SIGSTOP)
    await eventually(lambda: not alive(pid), what="the supervisor stops the move run")
    os.kill(agent.child.pid, signal.SIGCONT)
    assert Evidence.DEADLINE in (await site.region.ended(command)).evidence


async def test_move_run_waits_for_heartbeat_ack(site: Site) -> None:
    site.region.grants_leases = False
    agent = site.agent()
    await agent.up()
    await site.region.attached("n1")
    command = site.command("/bin/true", is_move=True, lease_ms=6_000)
    site.region.send("n1", command)
    await site.region.reported(command, RunState.STARTING)
    await consistently(lambda: RunState.RUNNING not in site.region.record(command).states, 0.5)
    site.region.grants_leases = True
    assert (await site.region.ended(command)).exit_code == 0


async def test_newer_token_supersedes_older_run(site: Site, agent: Agent) -> None:
    old = site.command(COUNT, shell=True)
    site.region.send("n1", old)
    pid = await site.host_pid(old)
    new = site.command("echo new", task=old.task, shell=True, sub=2)
    site.region.send("n1", new)
    end = await site.region.ended(old)
    assert Evidence.SUPERSEDED in end.evidence
    assert not alive(pid)
    assert await site.output(new) == b"new\n"
    again = site.command("/bin/true", task=old.task, n=2)
    site.region.send("n1", again)
    assert (await site.region.ended(again)).exit_code == 0


async def test_older_token_is_rejected_after_purge(site: Site, agent: Agent) -> None:
    new = site.command("/bin/true", sub=5)
    site.region.send("n1", new)
    await site.region.ended(new)
    await eventually(lambda: not list((agent.state / "runs").iterdir()))
    old = site.command("/bin/true", task=new.task, sub=4)
    site.region.send("n1", old)
    assert Evidence.SUPERSEDED in (await site.region.ended(old)).evidence


async def test_duplicate_node_id_gets_no_work(site: Site, agent: Agent) -> None:
    elsewhere = site.region.address.replace("127.0.0.1", "localhost")  # as if on another host
    other = site.agent("n1", state="other", scheduler=elsewhere)
    await other.up()
    assert (await other.session_error()).reason.value == "SESSION_TAKEN"
    command = site.command("/bin/true")
    site.region.send("n1", command)
    assert (await site.region.ended(command)).exit_code == 0
    assert site.region.is_attached("n1")
    assert len({hello.incarnation for hello in site.region.hellos}) == 1


@pytest.mark.heavy
async def test_stop_survives_agent_restart(site: Site) -> None:
    agent = await spawned(site)
    command = site.command(f"trap '' TERM; {COUNT}", shell=True)
    site.region.send("n1", command)
    await site.wait_output("n1", command, b"1\n")
    site.region.stop_run("n1", command, outcome=Outcome.EVICTED, notice_ms=3_000)
    await site.region.reported(command, RunState.STOPPING)
    agent.kill()
    agent.spawn()
    end = await site.region.ended(command)
    assert end.signal == 9
    assert Evidence.STOPPED in end.evidence


def _is_end(message: object, command: StartRun) -> bool:
    return (
        getattr(message, "task", "") == command.task
        and getattr(message, "state", None) is RunState.ENDED
    )
