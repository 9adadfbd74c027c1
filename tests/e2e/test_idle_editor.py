"""Real code-server in Chromium keeps a workspace running only while someone types."""

import asyncio
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from playwright.async_api import expect

from devcluster.ports import free_ports
from intertie.model.debug import UseKind
from intertie.model.spec import Resources, RunSpec, TaskSpec, WorkspaceSpec
from intertie.model.states import TaskState
from intertie.model.task import WorkspaceChanges
from tests.support.browser import open_browser
from tests.support.cluster import RealCluster, connect
from tools.environment import install_code_server

pytestmark = [pytest.mark.heavy, pytest.mark.alone, pytest.mark.timeout(900)]

SERVER = "code-server --auth none --disable-workspace-trust --extensions-dir ~/.extensions ~"
SPEC = TaskSpec(
    name="lab",
    run=RunSpec(command=(f"touch notes.txt; {SERVER}",), shell=True),
    resources=Resources(cpu=1000, memory=2 << 30, disk=1 << 30),
)


@asynccontextmanager
async def ssh_forward(cluster: RealCluster, config: Path) -> AsyncIterator[int]:
    assert cluster.cli("task", "ssh-config", "lab", "--out", config).returncode == 0
    (port,) = free_ports(1)
    arguments = ("-L", f"{port}:127.0.0.1:8080", "lab.intertie", "echo in; sleep 900")
    ssh = await asyncio.create_subprocess_exec(
        "ssh", "-F", config, *arguments, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE
    )
    try:
        assert ssh.stdout is not None
        assert await ssh.stdout.readline() == b"in\n"
        yield port
    finally:
        if ssh.returncode is None:
            ssh.terminate()
        await ssh.communicate()


@pytest.mark.parametrize("through", ["port-forward", "ssh"])
async def test_typing_is_use_and_an_open_tab_is_not(
    new_cluster: Callable[[], RealCluster], through: str, tmp_path: Path
) -> None:
    prefix = install_code_server()
    cluster = new_cluster()
    cluster.change("agent-1", "", task_path=f"{prefix}/bin")
    cluster.change("agent-1", "sandbox", host_paths=[str(prefix)])
    cluster.heal()
    async with connect(cluster) as user, open_browser() as browser:
        client = user.client
        page = browser.page
        page.set_default_timeout(180_000)
        workspace = await client.create_workspace(SPEC)
        task = workspace.task
        await user.wait_for_log(task, b"listening")
        async with (
            await client.forward_port(str(task.name), 8080) as forward,
            ssh_forward(cluster, tmp_path / "config") as ssh_port,
        ):
            await page.goto(f"http://localhost:{ssh_port if through == 'ssh' else forward.port}")
            await page.get_by_role("treeitem", name="notes.txt").click()
            editor = page.locator(".editor-instance .view-lines")
            await editor.click()
            shorter = WorkspaceChanges(workspace=WorkspaceSpec(idle_timeout=40_000))
            await client.start_workspace("lab", shorter)

            # It types for longer than the timeout. Load must not be the only use.
            uses = []
            for _ in range(6):
                await page.keyboard.type("1 2 3 4 5 6 7 8 9 10 11 \n", delay=400)
                workspace = await client.with_last_use(await client.get_workspace("lab"))
                assert workspace.usage is not None, "it has stopped"
                uses.append(workspace.usage.last_use)
            await expect(editor).to_contain_text("11")
            assert UseKind.CONNECTION in uses[2:]

            task = await user.wait_until(task, lambda t: t.state is TaskState.HELD, "a stop", 480)
        assert "idle" in task.message
        await client.delete_workspace("lab")
    cluster.end()
