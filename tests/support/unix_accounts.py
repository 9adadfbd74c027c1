"""Helpers for tests of tasks that run as Unix accounts."""

from typing import Any

from intertie.model.spec import DataItem
from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.support.cluster import RealCluster, User

HOME = DataItem(name="home", uri="volume:home", mode="write")


def cli(cluster: RealCluster, *arguments: str) -> str:
    """Run a command that must succeed, and return its standard output."""
    done = cluster.cli(*arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def make_home(cluster: RealCluster, *projects: str) -> None:
    """Make the only region the home of some projects."""
    policy = cluster.layout.root / "lending.yaml"
    policy.write_text(f"home_projects: [{', '.join(projects)}]")
    cli(cluster, "pool", "lend", str(policy), "--reason", "test")
    region = cluster.description.regions["region"].id
    for project in projects:
        cli(cluster, "--context", "dev-admin", "project", "update", project, "--home", region)


async def output(user: User, task: Task, within_s: float = 120) -> str:
    """Wait for a task that must succeed, and return what it has printed."""
    task = await user.wait(task, within_s)
    assert task.state is TaskState.SUCCEEDED, (task.message, await user.logs(task, "stderr"))
    return (await user.logs(task)).decode().strip()


async def run(user: User, script: str, *data: DataItem, **fields: Any) -> str:
    """Run a script with the volume `home`, or else with `data`."""
    return await output(
        user, await user.submit(f"set -e\n{script}", data=data or (HOME,), **fields)
    )
