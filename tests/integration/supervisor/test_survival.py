"""What happens to tasks and deadlines when the agent, supervisor or watchdog fails."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from edge_agent.supervisor import launch, protocol
from edge_agent.supervisor.machine import linux
from edge_agent.supervisor.protocol import ProtocolError
from edge_agent.supervisor.report import ENDED, RUNNING
from edge_agent.supervisor.spec import FencingToken, Limits, StartSpec
from tests.support.processes import alive
from tests.support.supervisor_harness import BlockingClient, SupervisorHarness, wait_for

MS = 1_000_000


def test_tasks_continue_while_agent_is_disconnected(harness: SupervisorHarness) -> None:
    client = harness.up()
    lives = harness.spec("sleep", "600")
    ends = harness.spec("sh", "-c", "while [ ! -e go ]; do sleep 0.01; done; exit 4")
    client.start(lives)
    client.start(ends)
    client.running(lives.run)
    client.running(ends.run)
    client.close()
    Path(ends.cwd, "go").touch()
    again = harness.connect()
    wait_for(lambda: again.run(ends.run).state == ENDED, "the end is listed")
    assert again.outcome(ends.run).code == 4
    assert again.run(lives.run).state == RUNNING


def test_supervisor_detaches_from_session(harness: SupervisorHarness) -> None:
    harness.up()
    assert os.getsid(harness.pid) == harness.pid != os.getsid(0)


def test_deadline_is_enforced_while_agent_is_disconnected(harness: SupervisorHarness) -> None:
    client = harness.up()
    deadline_ns = linux.boot_ns() + 1_000 * MS
    spec = harness.spec(
        "sh",
        "-c",
        "trap '' TERM; while :; do sleep 1; done",
        deadline_boot_ns=deadline_ns,
        grace_ms=300,
    )
    client.start(spec)
    pid = client.running(spec.run).pid
    assert pid is not None
    client.close()
    wait_for(lambda: not Path(f"/proc/{pid}").exists(), "the task is dead")
    assert linux.boot_ns() >= deadline_ns + 299 * MS
    again = harness.connect()
    wait_for(lambda: again.run(spec.run).state == ENDED, "the end is listed")
    ended = again.outcome(spec.run)
    assert (ended.by, ended.signal) == ("DEADLINE", signal.SIGKILL)
    assert ended.boot_ns - deadline_ns < 5_000 * MS


def test_extend_only_postpones_and_checks_boot_id(harness: SupervisorHarness) -> None:
    client = harness.up()
    boot_id = client.hello().boot_id
    first = linux.boot_ns() + 1_000 * MS
    spec = harness.spec("sleep", "600", deadline_boot_ns=first)
    stays = harness.spec("sleep", "600")
    client.start(spec)
    client.start(stays)
    with pytest.raises(ProtocolError) as refused:
        client.request("extend", deadline_boot_ns=first * 2, boot_id="another boot", runs=None)
    assert refused.value.reason == protocol.BOOT_MISMATCH
    later = first + 200 * MS
    fields = {"boot_id": boot_id, "runs": None}
    assert client.request("extend", deadline_boot_ns=later, **fields) == {"extended": 1}
    assert client.request("extend", deadline_boot_ns=first, **fields) == {"extended": 1}
    assert client.run(spec.run).deadline_boot_ns == later
    assert client.run(stays.run).deadline_boot_ns is None
    ended = client.ended(spec.run)
    assert ended.by == "DEADLINE"
    assert ended.boot_ns >= later
    assert client.run(stays.run).state == RUNNING


SAVES = (
    "import json, os, signal, time\n"
    "def save(*_):\n"
    "    open('saved', 'w').write(open(os.environ['INTERTIE_NOTICE_FILE']).read())\n"
    "    os._exit(5)\n"
    "signal.signal(signal.SIGTERM, save)\n"
    "os.write(1, b'ready\\n')\n"
    "while True: time.sleep(600)\n"
)


def test_task_gets_grace_period_at_lease_expiry(harness: SupervisorHarness) -> None:
    client = harness.up()
    slow = SAVES.replace("os._exit(5)", "time.sleep(0.3); os._exit(5)")
    spec = harness.python(slow, deadline_boot_ns=linux.boot_ns() + 1_500 * MS, grace_ms=60_000)
    client.start(spec)
    harness.wait_output(spec, b"ready")
    ended = client.ended(spec.run)
    assert (ended.by, ended.reason, ended.code) == ("DEADLINE", "deadline", 5)
    notice = json.loads(Path(spec.cwd, "saved").read_text())
    assert (notice["by"], notice["reason"]) == ("DEADLINE", "deadline")
    assert 4_000 * MS < notice["kill_boot_ns"] - notice["term_boot_ns"] <= 5_000 * MS


def test_task_is_dead_within_t_kill_of_deadline(harness: SupervisorHarness) -> None:
    harness.t_kill_ms = 2_000
    client = harness.up()
    deadline_ns = linux.boot_ns() + 1_000 * MS
    spec = harness.spec(
        "sh",
        "-c",
        "trap 'echo term' TERM; echo ready; while :; do sleep 0.05; done",
        deadline_boot_ns=deadline_ns,
        grace_ms=60_000,
    )
    client.start(spec)
    harness.wait_output(spec, b"ready")
    pid = client.running(spec.run).pid
    assert pid is not None
    ended = client.ended(spec.run)
    assert (ended.by, ended.signal) == ("DEADLINE", signal.SIGKILL)
    assert not alive(pid)
    assert b"term" in harness.output(spec)
    assert 999 * MS <= ended.boot_ns - deadline_ns < 2_000 * MS


def test_overdue_run_is_killed_first_after_freeze(harness: SupervisorHarness) -> None:
    client = harness.up()
    deadline_ns = linux.boot_ns() + 1_000 * MS
    spec = harness.python(SAVES, grace_ms=100, deadline_boot_ns=deadline_ns)
    client.start(spec)
    pid = client.running(spec.run).pid
    assert pid is not None
    harness.wait_output(spec, b"ready")
    os.kill(harness.pid, signal.SIGSTOP)
    over = deadline_ns + spec.grace_ms * MS
    wait_for(lambda: linux.boot_ns() > over, "deadline and grace pass")
    assert alive(pid)
    number = client.send("list")
    os.kill(harness.pid, signal.SIGCONT)
    (body,) = client.receive(number)["runs"]
    assert body["state"] != RUNNING
    assert body["stopping"] == "DEADLINE" or body["ended"]["by"] == "DEADLINE"
    wait_for(lambda: not alive(pid), "the task is dead")
    assert client.ended(spec.run).signal == signal.SIGKILL
    assert not Path(spec.cwd, "saved").exists()


def test_tasks_die_with_supervisor_and_are_reported_lost(harness: SupervisorHarness) -> None:
    client = harness.up()
    code = (
        "import os,time\n"
        "if os.fork() == 0:\n"
        "    os.setsid()\n"
        "    if os.fork(): os._exit(0)\n"
        "os.write(1, b'%d\\n' % os.getpid())\n"
        "while True: time.sleep(600)\n"
    )
    spec = harness.python(code, limits=Limits(memory_bytes=1 << 28))
    done = harness.spec("true")
    client.start(done)
    finished = client.ended(done.run)
    client.start(spec)
    pids = harness.printed_pids(spec, 2)
    main = client.running(spec.run).pid
    assert main is not None
    assert main in pids
    harness.kill()
    wait_for(lambda: not alive(main), "the first process died with the supervisor")
    again = harness.up()
    assert not any(alive(pid) for pid in pids)
    lost = again.outcome(spec.run)
    assert (lost.by, lost.code, lost.unkillable) == ("LOST", None, False)
    assert again.outcome(done.run) == finished
    with pytest.raises(ProtocolError) as refused:
        again.start(spec._replace(run=spec.run.replace("runs/1", "runs/9")))
    assert refused.value.reason == protocol.STALE_TOKEN
    harness.down()
    third = harness.up()
    assert third.outcome(spec.run) == lost


ESCAPES = (
    "import os,time\n"
    "if os.fork() == 0:\n"
    "    os.setsid()\n"
    "    if os.fork(): os._exit(0)\n"
    "    if len(os.sys.argv) == 1:\n"
    "        os.execve(os.sys.executable, ['x', '-ISc', 'import os,time\\n'\n"
    "            'os.write(1, b\"%d\\\\n\" % os.getpid())\\ntime.sleep(600)'], {})\n"
    "os.write(1, b'%d\\n' % os.getpid())\n"
    "while True: time.sleep(600)\n"
)
"""Forks a process that escapes its session, parent and environment."""


def test_watchdog_kills_tasks_of_dead_supervisor(harness: SupervisorHarness) -> None:
    harness.t_kill_ms = 5_000
    client = harness.up()
    spec = harness.python(ESCAPES)
    client.start(spec)
    pids = harness.printed_pids(spec, 2)
    assert all(alive(pid) for pid in pids)
    os.killpg(harness.pid, signal.SIGKILL)
    harness.watchdog.wait(20)
    assert not any(alive(pid) for pid in pids)


def test_supervisor_shuts_down_when_watchdog_dies(harness: SupervisorHarness) -> None:
    spec = harness.python(ESCAPES)
    harness.up().start(spec)
    pids = [harness.pid, *harness.printed_pids(spec, 2)]
    harness.watchdog.kill()
    harness.watchdog.wait(20)
    wait_for(lambda: not any(alive(pid) for pid in pids), "all have ended")


def test_recovery_finds_escaped_process_after_both_die(harness: SupervisorHarness) -> None:
    spec = harness.python(ESCAPES)
    harness.up().start(spec)
    pids = harness.printed_pids(spec, 2)
    for number in (signal.SIGSTOP, signal.SIGKILL):
        os.kill(harness.watchdog.pid, number)
        os.kill(harness.pid, number)
    harness.watchdog.wait(20)
    wait_for(lambda: not alive(harness.pid), "the supervisor is dead")
    assert any(alive(pid) for pid in pids), "the escaped process must survive"
    assert harness.up().outcome(spec.run).by == "LOST"
    assert not any(alive(pid) for pid in pids)


def test_shutdown_stops_all_tasks(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec(
        "sh", "-c", "trap 'sleep 0.3; exit 0' TERM; echo ready; while :; do sleep 0.05; done"
    )
    client.start(spec)
    harness.wait_output(spec, b"ready\n")
    harness.watchdog.terminate()
    assert client.ended(spec.run).by == "PREEMPTION"
    assert harness.watchdog.wait(20) == 0


def test_second_supervisor_on_same_directory_exits(auto_harness: SupervisorHarness) -> None:
    auto_harness.up()
    second = subprocess.run(
        auto_harness.watchdog.args, capture_output=True, timeout=20, check=False
    )
    assert second.returncode == 3
    assert b"locked" in second.stderr


def test_damaged_state_directory_is_rejected_with_remedy(auto_harness: SupervisorHarness) -> None:
    auto_harness.up()
    auto_harness.down()
    (auto_harness.state / "schema.json").write_text("{")
    second = subprocess.run(
        auto_harness.watchdog.args, capture_output=True, timeout=20, check=False
    )
    assert second.returncode == 4
    assert b"restore it" in second.stderr


def _start_until_refused(
    harness: SupervisorHarness, client: BlockingClient
) -> tuple[StartSpec, ProtocolError]:
    """Start runs until one fails. The journal's last block fits a few even on a full disk."""
    for _ in range(50):
        spec = harness.spec("true")
        try:
            client.start(spec)
        except ProtocolError as error:
            return spec, error
    raise AssertionError("no start was rejected on the full disk")


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to mount")
def test_full_disk_blocks_replies_but_not_tasks_and_recovers(
    tmp_path: Path, auto_harness: SupervisorHarness
) -> None:
    auto_harness.state.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=64k", "none", str(auto_harness.state)], check=False
    )
    if mounted.returncode:
        pytest.skip("no tmpfs here")
    try:
        client = auto_harness.up()
        runs = auto_harness.spec("sh", "-c", "while [ ! -e go ]; do sleep 0.01; done; exit 6")
        client.start(runs)
        client.running(runs.run)
        filler = auto_harness.state / "filler"
        with pytest.raises(OSError, match="No space"):
            filler.write_bytes(bytes(1 << 20))
        refused_spec, error = _start_until_refused(auto_harness, client)
        assert error.reason == protocol.STORE_UNAVAILABLE
        assert error.message.endswith("free disk space, then retry")
        Path(runs.cwd, "go").touch()
        wait_for(
            lambda: not Path(f"/proc/{client.notifications[0][1].pid}").exists(),
            "the task has finished",
        )
        with pytest.raises(ProtocolError):
            client.runs()
        reported = [note for note, view in client.notifications if view.run == runs.run]
        assert reported == ["started"]
        filler.unlink()
        assert client.ended(runs.run).code == 6
        assert client.start_failure(refused_spec.run).errno == "ENOSPC"
        fresh = auto_harness.spec("true")
        client.start(fresh)
        assert client.ended(fresh.run).code == 0
    finally:
        auto_harness.down()
        subprocess.run(["umount", str(auto_harness.state)], check=True)


def test_task_cannot_use_supervisor_socket(harness: SupervisorHarness) -> None:
    client = harness.up()
    code = (
        "import os, socket\n"
        f"s = socket.socket(socket.AF_UNIX); os.chdir({str(harness.state)!r})\n"
        "s.connect('supervisor.sock')\n"
        "s.settimeout(5)\n"
        "try:\n"
        "    s.sendall(b'{}\\n'); print(s.recv(10))\n"
        "except OSError as e: print('refused')\n"
    )
    spec = harness.python(code)
    client.start(spec)
    client.ended(spec.run)
    assert harness.output(spec) in (b"b''\n", b"refused\n")


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b"not json\n", protocol.MALFORMED),
        (b"[1]\n", protocol.MALFORMED),
        (b'{"op":"hello"}\n', protocol.MALFORMED),
        (b'{"id":1,"op":"list"}\n', protocol.HELLO_FIRST),
        (b'{"id":1,"op":"dance"}\n', protocol.UNKNOWN_OP),
        (b'{"id":1,"op":"hello","versions":[7,9]}\n', protocol.UNSUPPORTED_VERSION),
        (b'{"id":1,"op":"hello","versions":[2,2]}\n', protocol.UNSUPPORTED_VERSION),
        (b"x" * (protocol.MAX_REQUEST_BYTES + 2), protocol.MALFORMED),
    ],
    ids=[
        "text",
        "array",
        "no id",
        "no hello",
        "unknown op",
        "newer version",
        "older version",
        "too long",
    ],
)
def test_invalid_request_is_rejected_without_crash(
    auto_harness: SupervisorHarness, line: bytes, reason: str
) -> None:
    client = auto_harness.up()
    other = auto_harness._connect()
    assert other is not None
    try:
        other.sock.sendall(line)
        frame = other.frame()
        assert frame["error"]["reason"] == reason
    finally:
        other.close()
    assert client.runs() == []


def test_socket_and_state_are_private(auto_harness: SupervisorHarness) -> None:
    auto_harness.up()
    assert auto_harness.state.stat().st_mode & 0o777 == 0o700
    assert (auto_harness.state / "supervisor.sock").stat().st_mode & 0o777 == 0o600


def test_burst_of_runs_is_served_and_purged(auto_harness: SupervisorHarness) -> None:
    client = auto_harness.up()
    specs = [auto_harness.spec("true") for _ in range(60)]
    for spec in specs:
        client.send("start", **spec.to_body())
    for spec in specs:
        assert client.ended(spec.run).code == 0
    for spec in specs:
        assert client.purge(spec.run, spec.token)
    assert client.request("status")["runs"] == 0
    with pytest.raises(ProtocolError):
        client.start(specs[0]._replace(token=FencingToken(1, 1, 1)))


def test_supervisor_closes_caller_streams(auto_harness: SupervisorHarness) -> None:
    command = launch.command(str(auto_harness.state))
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as supervisor:
        assert supervisor.stdout is not None
        assert supervisor.stdout.read() == b""
        assert supervisor.poll() is None
        auto_harness.process = supervisor
        auto_harness.connect()
        supervisor.terminate()
        assert supervisor.wait(20) == 0


def test_abandoned_cgroups_are_removed_when_old_and_empty(
    auto_harness: SupervisorHarness, other_harness: SupervisorHarness
) -> None:
    client = auto_harness.up()
    if not client.hello().backend.startswith("cgroup"):
        pytest.skip("no cgroups here")
    spec = auto_harness.spec("true")
    client.start(spec)
    client.ended(spec.run)
    bases = auto_harness.groups()
    assert bases
    for base in bases:
        os.utime(base, (0, 0))
    other_harness.up()
    assert auto_harness.groups() == bases, "its supervisor is alive"
    other_harness.down()
    auto_harness.kill()
    other_harness.up()
    assert auto_harness.groups() == []
    again = auto_harness.up()
    fresh = auto_harness.spec("true")
    again.start(fresh)
    assert again.ended(fresh.run).code == 0
    auto_harness.kill()
    other_harness.down()
    other_harness.up()
    assert auto_harness.groups(), "recent cgroups are kept"
