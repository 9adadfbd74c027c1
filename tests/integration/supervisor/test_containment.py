"""No process outlives its run, and resource limits are enforced."""

import os
import signal
from pathlib import Path

import pytest

from edge_agent.supervisor.logs import LogReader
from edge_agent.supervisor.spec import Limits
from tests.support.processes import alive
from tests.support.supervisor_harness import SupervisorHarness

DAEMON = (
    "import os,sys,time\n"
    "def daemon():\n"
    "    if os.fork(): return\n"
    "    os.setsid()\n"
    "    if pid := os.fork():\n"  # The daemon itself could be killed before it prints.
    "        os.write(1, b'%d\\n' % pid)\n"
    "        os._exit(0)\n"
    "    os.closerange(0, 3)\n"
    "    while True: time.sleep(60)\n"
)


def test_daemons_are_killed_before_end_is_reported(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.python(DAEMON + "daemon(); daemon(); os.wait(); os.wait()\n")
    client.start(spec)
    ended = client.ended(spec.run)
    pids = harness.printed_pids(spec, 2)
    assert not any(alive(pid) for pid in pids)
    assert (ended.by, ended.code, ended.leftovers) == ("SELF", 0, 2)


def test_daemon_with_empty_environment_is_killed(harness: SupervisorHarness) -> None:
    client = harness.up()
    code = (
        "import os\n"
        "if os.fork() == 0:\n"
        "    os.setsid()\n"
        "    if os.fork(): os._exit(0)\n"
        "    os.execve('/bin/sh', ['sh', '-c', 'echo $$; exec sleep 1000'], {})\n"
        "os.wait()\n"
        "import sys; sys.stdin.read(); import time; time.sleep(60)\n"
    )
    spec = harness.python(code)
    client.start(spec)
    (pid,) = harness.printed_pids(spec, 1)
    assert alive(pid)
    client.stop(spec.run, spec.token, grace_ms=0)
    client.ended(spec.run)
    assert not alive(pid)


def test_daemon_survives_end_of_other_run(harness: SupervisorHarness) -> None:
    client = harness.up()
    keeps = harness.python(DAEMON + "daemon(); time.sleep(600)\n")
    client.start(keeps)
    (pid,) = harness.printed_pids(keeps, 1)
    other = harness.spec("sh", "-c", "sleep 1000 & exit 0")
    client.start(other)
    assert client.ended(other.run).leftovers == 1
    assert alive(pid)


@pytest.mark.heavy
def test_thousand_children_are_killed(harness: SupervisorHarness) -> None:
    client = harness.up()
    code = (
        "import os,time\n"
        "for _ in range(1000):\n"
        "    if os.fork() == 0:\n"
        "        while True: time.sleep(600)\n"
        "print(os.getpid(), flush=True)\n"
        "time.sleep(600)\n"
    )
    spec = harness.python(code)
    client.start(spec)
    (pid,) = harness.printed_pids(spec, 1)
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    assert len(children) == 1000
    client.stop(spec.run, spec.token, grace_ms=0)
    ended = client.ended(spec.run)
    assert not ended.unkillable
    assert not any(alive(int(child)) for child in children)


def test_fork_bomb_is_limited_and_killed(auto_harness: SupervisorHarness) -> None:
    client = auto_harness.up()
    code = (
        "import os\n"
        "while True:\n"
        "    try:\n"
        "        os.fork()\n"
        "    except OSError as e:\n"
        "        os.write(1, b'full\\n')\n"
    )
    spec = auto_harness.python(code, limits=Limits(pids=50))
    client.start(spec)
    auto_harness.wait_output(spec, b"full\n")
    usage = client.request("usage", run=spec.run, token=list(spec.token))["usage"]
    assert usage["pids"] <= 50
    client.stop(spec.run, spec.token, grace_ms=0)
    ended = client.ended(spec.run)
    assert ended.signal == signal.SIGKILL
    assert ended.reached_pids == (None if usage["refused_forks"] is None else 50)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to change user")
def test_process_limit_applies_without_pids_controller(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec(
        "sh",
        "-c",
        "for i in $(seq 40); do sleep 100 & done; echo none refused",
        uid=54321,
        cwd="/",
        limits=Limits(pids=20),
    )
    client.start(spec)
    client.ended(spec.run)
    assert b"none refused" not in harness.output(spec)


def test_memory_limit_violation_reports_oom(harness: SupervisorHarness) -> None:
    client = harness.up()
    code = "import time; data = b'x' * (128 << 20); time.sleep(600)"
    spec = harness.python(code, limits=Limits(memory_bytes=64 << 20))
    client.start(spec)
    ended = client.ended(spec.run)
    if harness.cgroup == "none":
        assert (ended.oom, ended.signal) == ("measured", signal.SIGKILL)
    else:
        assert (ended.oom, ended.signal) == ("kernel", signal.SIGKILL)
        assert ended.oom_kills >= 1
        assert ended.max_rss_bytes is not None
        assert ended.max_rss_bytes <= 80 << 20


def test_a_run_can_survive_the_oom_kill_of_its_largest_process(harness: SupervisorHarness) -> None:
    client = harness.up()
    child = "import time; data = b'x' * (128 << 20); time.sleep(600)"
    code = f"import subprocess, sys; sys.exit(-subprocess.call([sys.executable, '-c', {child!r}]))"
    spec = harness.python(code, limits=Limits(memory_bytes=64 << 20, survives_oom=True))
    client.start(spec)
    ended = client.ended(spec.run)
    assert (ended.code, ended.oom) == (signal.SIGKILL, None)


def test_many_files_above_disk_quota_stop_task(harness: SupervisorHarness) -> None:
    client = harness.up()
    code = (
        "import time\n"
        "for i in range(20):\n"
        "    open(f'f{i}', 'wb').write(bytes(1 << 18))\n"
        "time.sleep(600)\n"
    )
    spec = harness.python(code, limits=Limits(disk_bytes=2 << 20))
    client.start(spec)
    ended = client.ended(spec.run)
    assert ended.by == "DISK"
    assert "allowed" in ended.reason


def test_files_that_are_written_just_before_the_exit_count(harness: SupervisorHarness) -> None:
    client = harness.up()
    code = "import os\nfor i in range(1500): open(f'f{i}', 'wb').close()\nos._exit(0)"
    spec = harness.python(code, limits=Limits(disk_bytes=1_499 * 4096))
    client.start(spec)
    ended = client.ended(spec.run)
    assert (ended.by, "resources.disk" in ended.reason) == ("DISK", True)


def test_single_file_above_quota_is_truncated(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec(
        "dd", "if=/dev/zero", "of=big", "bs=1M", "count=64", limits=Limits(disk_bytes=1 << 20)
    )
    client.start(spec)
    assert client.ended(spec.run).by == "DISK"
    assert (Path(spec.cwd) / "big").stat().st_size <= 1 << 20


def test_oversized_file_fails_run_with_more_memory_than_disk(harness: SupervisorHarness) -> None:
    client = harness.up()
    limits = Limits(disk_bytes=1 << 20, memory_bytes=64 << 20)
    spec = harness.spec("dd", "if=/dev/zero", "of=big", "bs=1M", "count=2", limits=limits)
    client.start(spec)
    assert client.ended(spec.run).by == "DISK"


@pytest.mark.heavy
def test_gigabyte_of_output_stays_within_log_limit(auto_harness: SupervisorHarness) -> None:
    client = auto_harness.up()
    spec = auto_harness.spec(
        "sh", "-c", "echo first; head -c 1073741824 /dev/zero; echo last", log_bytes=1 << 20
    )
    client.start(spec)
    ended = client.ended(spec.run)
    assert ended.code == 0
    assert ended.stdout_bytes == (1 << 30) + 11
    reader = LogReader(spec.stdout)
    assert sum(segment.size for segment in reader.segments()) <= 1 << 20
    assert reader.read(0, 6).data == b"first\n"
    assert reader.read(ended.stdout_bytes - 5, 100).data == b"last\n"
    gap = reader.read(500 << 20, 10)
    assert gap.offset > 1000 << 20


def test_task_that_deletes_its_directories_can_be_stopped(
    harness: SupervisorHarness,
) -> None:
    client = harness.up()
    spec = harness.spec(
        "sh",
        "-c",
        'rm -r "$PWD" "$(dirname "$INTERTIE_NOTICE_FILE")"; echo gone; exec sleep 600',
        limits=Limits(disk_bytes=1 << 20),
    )
    client.start(spec)
    harness.wait_output(spec, b"gone\n")
    assert not Path(spec.cwd).exists()
    client.stop(spec.run, spec.token, grace_ms=100)
    assert client.ended(spec.run).by == "STOP"


def test_timeout_is_reported(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec("sleep", "600", timeout_ms=100)
    client.start(spec)
    ended = client.ended(spec.run)
    assert (ended.by, ended.signal) == ("TIMEOUT", signal.SIGTERM)


def test_task_with_closed_streams_ends_on_exit(harness: SupervisorHarness) -> None:
    client = harness.up()
    spec = harness.spec("sh", "-c", "exec >&- 2>&-; sleep 0.05; exit 5")
    client.start(spec)
    assert client.ended(spec.run).code == 5


def test_cpu_limit_is_enforced(auto_harness: SupervisorHarness) -> None:
    client = auto_harness.up()
    if "cpu" not in client.hello().backend:
        pytest.skip("no cpu controller here")
    spec = auto_harness.spec(
        "sh",
        "-c",
        "while :; do :; done",
        timeout_ms=1000,
        limits=Limits(cpu_millis=200, pids=10),
    )
    client.start(spec)
    ended = client.ended(spec.run)
    assert ended.cpu_ns is not None
    assert 50e6 < ended.cpu_ns < 450e6


def test_shutdown_removes_cgroups(auto_harness: SupervisorHarness) -> None:
    client = auto_harness.up()
    spec = auto_harness.spec("sleep", "600", limits=Limits(memory_bytes=1 << 27))
    client.start(spec)
    client.running(spec.run)
    auto_harness.watchdog.terminate()
    assert client.ended(spec.run).by == "PREEMPTION"
    assert auto_harness.watchdog.wait(20) == 0
    schema = (auto_harness.state / "schema.json").read_text()
    name = "intertie-" + schema.split('"supervisor":"')[1].split('"')[0]
    # Avoid rglob: the cgroups of other supervisors can disappear during a deep walk.
    root = Path("/sys/fs/cgroup")
    assert not [*root.glob(name), *root.glob(f"*/{name}")]
