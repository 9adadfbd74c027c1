"""A save that a kill has cut off is recognized, however late the process exits."""

import json
import os
from pathlib import Path

import pytest

from edge_agent.domain.events import TakeSnapshot
from edge_agent.domain.snapshot import RunEnding
from edge_agent.node_disk.directories import RunDirectories
from edge_agent.supervisor.machine.process import NOTICE_FILE
from intertie.base.clock import SystemClock
from tests.support.edge_agent import TASK, key_of
from tests.support.fakes.region_server import start_command
from tests.unit.edge_agent.test_snapshot_rate import snapshotter_of


@pytest.mark.parametrize(("kill_s", "ended_s"), [(-45, -45), (30, 0)], ids=["killed", "in time"])
def test_a_run_ends_at_its_kill_at_the_latest(tmp_path: Path, kill_s: int, ended_s: int) -> None:
    directories = RunDirectories(str(tmp_path))
    command = start_command(TASK, ["true"])
    snapshotter = snapshotter_of(TakeSnapshot(key_of(command), 0, 1, command, ""), directories)
    now = SystemClock().now()
    kill_ns = now.boot_ns + kill_s * 10**9
    notice = Path(directories.control, NOTICE_FILE)
    notice.parent.mkdir()
    notice.write_text(json.dumps({"term_boot_ns": kill_ns - 30 * 10**9, "kill_boot_ns": kill_ns}))
    written_s = now.utc_ms / 1000 - 200  # The notice can come long before SIGTERM.
    os.utime(notice, (written_s, written_s))

    end = snapshotter._with_notice(RunEnding(at_ms=now.utc_ms, code=None, signal=9))

    snapshotter.close()
    assert end.at_ms == pytest.approx(now.utc_ms + 1000 * ended_s, abs=1000)
