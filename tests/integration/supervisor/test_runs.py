"""The lifecycle of a run through the supervisor's socket: start, stop, list and purge."""

import os
import signal
from pathlib import Path

import pytest

from edge_agent.supervisor import protocol
from edge_agent.supervisor.protocol import ProtocolError
from edge_agent.supervisor.report import ENDED, RUNNING, STARTING
from edge_agent.supervisor.spec import FencingToken, Limits
from tests.support.supervisor_harness import SupervisorHarness


def test_run_is_listed_until_purged(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec("sh", "-c", "echo out; echo err >&2; exit 7")
    assert client.start(spec).state == STARTING
    started = client.wait_notification("started", spec.run)
    assert started.state == RUNNING
    assert started.pid is not None
    ended = client.ended(spec.run)
    assert (ended.by, ended.code, ended.signal, ended.oom) == ("SELF", 7, None, None)
    assert (ended.stdout_bytes, ended.stderr_bytes) == (4, 4)
    assert ended.cpu_ns is not None
    assert ended.max_rss_bytes
    assert harness.output(spec) == b"out\n"
    assert client.outcome(spec.run) == ended
    assert client.purge(spec.run, spec.token)
    assert client.runs() == []
    assert not client.purge(spec.run, spec.token)


def test_stop_sends_sigterm_and_reports_exit_code(harness: SupervisorHarness) -> None:
    client = harness.up()
    code = (
        "import signal,sys,json,os\n"
        "def stop(*_):\n"
        "    notice = json.load(open(os.environ['INTERTIE_NOTICE_FILE']))\n"
        "    os.write(1, notice['reason'].encode() + b'\\n'); sys.exit(3)\n"
        "signal.signal(signal.SIGTERM, stop); os.write(1, b'ready\\n')\n"
        "while True: signal.pause()\n"
    )
    spec = harness.python(code)
    client.start(spec)
    harness.wait_output(spec, b"ready\n")
    client.stop(spec.run, spec.token, "the owner wants it back")
    ended = client.ended(spec.run)
    assert (ended.by, ended.reason, ended.code) == ("STOP", "the owner wants it back", 3)
    assert harness.output(spec) == b"ready\nthe owner wants it back\n"


def test_task_ignoring_sigterm_is_killed_after_grace(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec("sh", "-c", "trap '' TERM; echo ready; while :; do sleep 1; done")
    client.start(spec)
    harness.wait_output(spec, b"ready\n")
    client.stop(spec.run, spec.token, grace_ms=50)
    ended = client.ended(spec.run)
    assert (ended.by, ended.signal) == ("STOP", signal.SIGKILL)


WITH_FORK_SERVER = """
import multiprocessing, signal, sys
signal.signal(signal.SIGTERM, {handler})
child = multiprocessing.get_context("forkserver").Process(target=exec, args=({child!r}, {{}}))
child.start()
child.join()
sys.exit(child.exitcode)
"""
SAVING_CHILD = """
import os, signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: (time.sleep(0.5), sys.exit(7)))
os.write(1, b"ready\\n")
time.sleep(600)
"""
LOADING_CHILD = """
import os, pathlib, time
pathlib.Path("/proc/self/comm").write_text("pt_data_worker")
os.write(1, b"ready\\n")
time.sleep(600)
"""


@pytest.mark.parametrize(
    ("handler", "child", "expected"),
    [
        ("signal.SIG_DFL", LOADING_CHILD, (None, signal.SIGTERM)),
        ("lambda *_: None", SAVING_CHILD, (7, None)),
    ],
    ids=["does not use up the grace period", "lives while its children save"],
)
def test_the_fork_server_of_a_stopped_task(
    harness: SupervisorHarness, handler: str, child: str, expected: tuple[int | None, int | None]
) -> None:
    client = harness.up()
    spec = harness.python(WITH_FORK_SERVER.format(handler=handler, child=child))
    client.start(spec)
    harness.wait_output(spec, b"ready\n")
    client.stop(spec.run, spec.token, grace_ms=600_000)
    ended = client.ended(spec.run)
    assert (ended.code, ended.signal) == expected


TORCHRUN = """
import os, pathlib, subprocess, sys, time
pathlib.Path("/proc/self/comm").write_text("pt_elastic")
{body}
"""


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (f"sys.exit(subprocess.call([sys.executable, '-c', {SAVING_CHILD!r}]))", (7, None)),
        ("print('ready', flush=True); time.sleep(600)", (None, signal.SIGTERM)),
    ],
    ids=["with a rank", "without a rank"],
)
def test_torchrun_gets_the_stop_signal_only_without_ranks(
    harness: SupervisorHarness, body: str, expected: tuple[int | None, int | None]
) -> None:
    client = harness.up()
    spec = harness.python(TORCHRUN.format(body=body))
    client.start(spec)
    harness.wait_output(spec, b"ready\n")
    client.stop(spec.run, spec.token, grace_ms=600_000)
    ended = client.ended(spec.run)
    assert (ended.by, ended.code, ended.signal) == ("STOP", *expected)


def test_notice_signal_precedes_sigterm(
    harness: SupervisorHarness,
) -> None:
    client = harness.up()
    code = (
        "import os,signal,sys\n"
        "signal.signal(signal.SIGUSR1, lambda *_: os.write(1, b'notice\\n'))\n"
        "signal.signal(signal.SIGTERM, lambda *_: (os.write(1, b'term\\n'), sys.exit(0)))\n"
        "os.write(1, b'ready\\n')\n"
        "while True: signal.pause()\n"
    )
    spec = harness.python(code, notice_signal="SIGUSR1")
    client.start(spec)
    harness.wait_output(spec, b"ready\n")
    client.stop(spec.run, spec.token, notice_ms=200)
    assert client.ended(spec.run).code == 0
    assert harness.output(spec) == b"ready\nnotice\nterm\n"


def test_duplicate_start_returns_run_state(
    harness: SupervisorHarness,
) -> None:
    client = harness.up()
    spec = harness.spec("true")
    client.start(spec)
    ended = client.ended(spec.run)
    again = client.start(spec)
    assert (again.state, again.ended) == (ENDED, ended)


def test_stale_token_is_rejected_after_purge(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec("true", token=FencingToken(1, 5, 2))
    client.start(spec)
    client.ended(spec.run)
    client.purge(spec.run, spec.token)
    for token in (FencingToken(1, 5, 2), FencingToken(1, 5, 1), FencingToken(0, 9, 9)):
        with pytest.raises(ProtocolError) as refused:
            client.start(spec._replace(token=token))
        assert refused.value.reason == protocol.STALE_TOKEN


def test_higher_token_waits_for_older_run_to_die(harness: SupervisorHarness) -> None:
    client = harness.up()
    older = harness.spec("sh", "-c", "trap '' TERM; echo $$; while :; do sleep 1; done", task="t")
    client.start(older)
    (pid,) = harness.printed_pids(older, 1)
    newer = harness.python(f"import os; print(os.path.exists('/proc/{pid}/exe'))", task="t", n=2)
    client.start(newer)
    assert client.ended(older.run).by == "SUPERSEDED"
    assert client.ended(newer.run).code == 0
    assert harness.output(newer) == b"False\n"


def test_stop_with_older_token_is_rejected(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec("sleep", "100", token=FencingToken(1, 5, 2))
    client.start(spec)
    with pytest.raises(ProtocolError) as refused:
        client.stop(spec.run, FencingToken(1, 5, 1))
    assert refused.value.reason == protocol.STALE_TOKEN
    assert client.running(spec.run)


@pytest.mark.parametrize(
    ("name", "content", "mode", "errno"),
    [
        ("missing", None, 0, "ENOENT"),
        ("garbage", b"\0not a program", 0o755, "ENOEXEC"),
        ("plain", b"#!/bin/sh\n", 0o644, "EACCES"),
    ],
)
def test_exec_failure_reports_errno(
    harness: SupervisorHarness, name: str, content: bytes | None, mode: int, errno: str
) -> None:
    client = harness.up()
    path = harness.root / name
    if content is not None:
        path.write_bytes(content)
        path.chmod(mode)
    spec = harness.spec(str(path))
    client.start(spec)
    ended = client.ended(spec.run)
    assert ended.by == "START_FAILURE"
    assert ended.start_failure is not None
    assert (ended.start_failure.stage, ended.start_failure.errno) == ("exec", errno)
    assert str(path) in ended.start_failure.message
    assert (ended.code, ended.signal) == (None, None)


def test_missing_work_directory_fails_start(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec("true", cwd=str(harness.root / "gone"))
    client.start(spec)
    failure = client.start_failure(spec.run)
    assert (failure.stage, failure.errno) == ("chdir", "ENOENT")


def test_oversized_argument_fails_start(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec("echo", "x" * 200_000)
    client.start(spec)
    failure = client.start_failure(spec.run)
    assert failure.errno == "E2BIG"


def test_unencodable_argument_fails_start(harness: SupervisorHarness) -> None:
    client = harness.up()
    refused, taken = harness.spec("true", "\ud800"), harness.spec("true")
    client.start(refused)
    assert client.ended(refused.run).start_failure is not None
    client.start(taken)
    assert client.ended(taken.run).code == 0


def test_long_path_does_not_grow_supervisor_memory(harness: SupervisorHarness) -> None:
    client = harness.up()
    supervisor = Path(f"/proc/{client.request('status')['pid']}/status")
    spec = harness.spec("a" * 10_000)._replace(env={"PATH": ":" * 10_000})
    client.start(spec)
    assert client.ended(spec.run).start_failure is not None
    peak = next(line for line in supervisor.read_text().splitlines() if line.startswith("VmHWM"))
    assert int(peak.split()[1]) < 50 << 10, "peak resident KiB"


def test_non_utf8_argument_is_passed_unchanged(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec("printf", "%s", os.fsdecode(b"\xff\xfe"))
    client.start(spec)
    client.ended(spec.run)
    assert harness.output(spec) == b"\xff\xfe"


def test_task_gets_own_session_and_clean_descriptors(
    harness: SupervisorHarness,
) -> None:
    client = harness.up()
    code = (
        "import os,signal\n"
        "print(sorted(int(fd) for fd in os.listdir('/proc/self/fd'))[:3])\n"
        "print(len(os.listdir('/proc/self/fd')))\n"
        "print(os.getsid(0) == os.getpid(), oct(os.umask(0)), os.readlink('/proc/self/fd/0'))\n"
        "lines = open('/proc/self/status').read().splitlines()\n"
        "status = dict(line.split(':\\t') for line in lines if ':\\t' in line)\n"
        "print(status['NoNewPrivs'], status['SigBlk'], signal.getsignal(signal.SIGHUP).name)\n"
        "print(open('/proc/self/oom_score_adj').read().strip())\n"
    )
    spec = harness.python(code)
    client.start(spec)
    assert client.ended(spec.run).code == 0
    assert harness.output(spec).decode().splitlines() == [
        "[0, 1, 2]",
        "4",
        "True 0o22 /dev/null",
        "1 0000000000000000 SIG_DFL",
        "500",
    ]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to change user")
def test_task_runs_as_given_user_without_extra_groups(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec("sh", "-c", "id -u; id -g; id -G", cwd="/", uid=12345, gid=23456)
    client.start(spec)
    assert client.ended(spec.run).code == 0
    assert harness.output(spec).split() == [b"12345", b"23456", b"23456"]


def test_usage_of_live_run_grows(auto_harness: SupervisorHarness) -> None:
    client = auto_harness.up()
    spec = auto_harness.spec("sh", "-c", "while :; do :; done", limits=Limits(pids=10))
    client.start(spec)
    client.running(spec.run)
    while True:
        usage = client.request("usage", run=spec.run, token=list(spec.token))["usage"]
        if usage["cpu_ns"] > 50_000_000:
            break
    assert usage["pids"] == 1
    assert usage["memory_bytes"] > 0
