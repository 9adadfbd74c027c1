"""Two supervisors of one node never live on one host, wherever each has its state."""

import json
import os
import signal
from pathlib import Path
from typing import Any

import pytest

from edge_agent.drivers.supervisor_process import SupervisorProcess
from edge_agent.supervisor import launch
from intertie.devcluster.cluster import supervisor_pids
from intertie.errors import IntertieError, Reason
from tests.support.supervisor_harness import SupervisorBox


def test_a_second_supervisor_of_a_node_does_not_begin_whatever_its_directory(
    auto_box: SupervisorBox, other_box: SupervisorBox, wait_for: Any
) -> None:
    auto_box.node = other_box.node = f"eu/n1@{auto_box.root}"
    auto_box.up()
    with pytest.raises(RuntimeError, match="the supervisor has ended"):
        other_box.up()
    assert other_box.process.wait(20) == 5
    told = json.loads(other_box.log().splitlines()[-1])
    assert told["event"] == "taken"
    assert told["directory"] == str(auto_box.state)
    os.kill(told["pid"], signal.SIGTERM)
    assert auto_box.process.wait(20) == 0
    other_box.up()


def test_an_agent_with_another_state_dir_is_told_where_its_supervisor_lives(
    tmp_path: Path, wait_for: Any
) -> None:
    def process(name: str) -> SupervisorProcess:
        state = tmp_path / name / "supervisor"
        return SupervisorProcess(state, cgroup="none", kill_ms=2_000, node=str(tmp_path))

    first, second = process("one"), process("two")
    first.ensure_running()
    wait_for(lambda: Path(first.socket_path).exists(), "the first serves")
    (supervisor,) = supervisor_pids(tmp_path / "one")

    def refused() -> IntertieError | None:
        try:
            second.ensure_running()
        except IntertieError as fault:
            return fault
        return None

    try:
        fault = wait_for(refused, "the second is refused")
        assert fault.reason is Reason.SESSION_TAKEN
        assert str(tmp_path / "one") in fault.message
    finally:
        os.kill(supervisor, signal.SIGTERM)
        wait_for(lambda: first._poll() is not None, "the first has ended")


def test_a_supervisor_removes_only_its_own_socket_and_is_found_though_its_directory_was_moved(
    auto_box: SupervisorBox, wait_for: Any
) -> None:
    auto_box.state = auto_box.root / "supervisor"
    auto_box.up()
    auto_box.state.rename(auto_box.root / "moved")
    auto_box.state.mkdir()
    socket = Path(launch.socket_path(str(auto_box.state)))
    socket.touch()
    assert supervisor_pids(auto_box.root) == [auto_box.pid]
    auto_box.down()
    assert socket.exists()
    assert supervisor_pids(auto_box.root) == []
