"""A root agent on an old kernel, and in a rented container."""

import os

import pytest

from tests.support.edge_agent_harness import Site
from tests.support.old_hosts import LINUX_4_18

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can imitate these hosts")


async def test_a_task_runs_and_stops_with_the_system_calls_of_linux_4_18(site: Site) -> None:
    shared = site.root / "shared"
    (shared / "a mount").mkdir(parents=True)
    mount = f'mount -t tmpfs -o noexec tmpfs "{shared}/a mount" && exec "$@"'
    agent = site.agent(sandbox__mode="required", sandbox__host_paths=[str(shared)])
    agent.spawn(("unshare", "--mount", "sh", "-c", mount, "sh", *LINUX_4_18))
    await site.region.attached("n1")
    assert site.region.hellos[-1].capability.sandbox_tags["images"] == "true"
    # A signal to the task's process group does not reach another session.
    child = "trap 'echo stopped; exit' TERM; echo ready; sleep 99 & wait"
    script = f'set +e; touch "{shared}/a mount/file" 2>&1; '
    script += f'trap : TERM; setsid sh -c "{child}" & wait; wait'
    command = site.command(script, shell=True)
    site.region.send("n1", command)
    await site.wait_output("n1", command, b"ready")

    site.region.stop_run("n1", command, notice_ms=4_000)

    assert (await site.output(command)).endswith(b"Read-only file system\nready\nstopped\n")
