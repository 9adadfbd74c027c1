"""What each step of the demo works with: the command line, the SDK and the report."""

import os
import shlex
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from devcluster.layout import Layout
from examples.demo.report import Report
from intertie import SyncClient
from intertie.errors import Reason, error
from intertie.model.states import TaskState
from intertie.model.task import Task

HERE = Path(__file__).resolve().parent
CLI = ("-m", "intertie.cli")


@dataclass(frozen=True)
class Session:
    """A terminal that is connected to the demo's federation. `client` has the context `dev`."""

    layout: Layout
    client: SyncClient
    report: Report

    def run(
        self, *arguments: str | Path, cwd: Path = HERE, env: Mapping[str, str] | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Run Python with these arguments. A failure ends the demo."""
        variables = {
            **os.environ,
            "INTERTIE_CONFIG": str(self.layout.context_file),
            "INTERTIE_CONTEXT": "",
            "INTERTIE_DEV_STATE": str(self.layout.root),
            **(env or {}),
        }
        with subprocess.Popen(
            [sys.executable, *arguments],
            cwd=cwd,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                output, errors = process.communicate()
            finally:
                # `dev join` starts processes. On SIGKILL, it might not record the last of them.
                process.terminate()
                process.wait()
        if process.returncode != 0:
            command = shlex.join(map(str, arguments))
            raise error(Reason.INTERNAL, f"`python {command}` failed:\n{output}{errors}")
        return subprocess.CompletedProcess(process.args, 0, output, errors)

    def intertie(
        self,
        command: str,
        *options: str | Path,
        suffix: str = "",
        cwd: Path = HERE,
        env: Mapping[str, str] | None = None,
    ) -> str:
        """Show and run `intertie COMMAND`, and return its output.

        `options` are passed but not shown. `suffix` is shown in their place.
        """
        self.report.command(f"intertie {command}{suffix}")
        return self.run(*CLI, *shlex.split(command), *options, cwd=cwd, env=env).stdout.strip()

    def quietly(self, *arguments: str | Path) -> str:
        """Run `intertie` without showing the command, and return its output."""
        return self.run(*CLI, *arguments).stdout

    def submit(self, arguments: str, *options: str) -> str:
        """Submit a task with the command line, and return its name."""
        return self.intertie(f"submit {arguments}", *options, "-o", "name")

    def task(self, name: str) -> Task:
        """Return a task. It ends the demo if the task can no longer succeed."""
        task = self.client.get_task(name)
        if task.state in (TaskState.FAILED, TaskState.CANCELLED, TaskState.HELD):
            message = self.client.with_details(task).message
            raise error(Reason.WRONG_STATE, f"{name} is {task.state}. {message}")
        if task.wait is not None:
            self.report.progress(f"{task.display_name} is {task.state} ({task.wait.reason})")
        return task

    def succeeded(self, name: str) -> Task:
        """Wait until a task has succeeded."""

        def poll() -> Task | None:
            task = self.task(name)
            return task if task.state is TaskState.SUCCEEDED else None

        return self.report.until("the task to finish", poll)

    def log(self, name: str) -> str:
        """Return the log of a task's last run."""
        return b"".join(self.client.logs(name)).decode()
