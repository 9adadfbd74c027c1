"""Run a copy of an example with a task's environment, but without Intertie."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"


@dataclass
class ExampleTask:
    """An example copied into a task directory. It can be run several times."""

    directory: Path
    started: list[subprocess.Popen[str]] = field(default_factory=list)

    @property
    def work(self) -> Path:
        return self.directory / "work"

    @property
    def outputs(self) -> Path:
        return self.directory / "outputs"

    @property
    def checkpoints(self) -> Path:
        return self.directory / "checkpoints"

    @property
    def spec(self) -> dict[str, Any]:
        loaded: dict[str, Any] = yaml.safe_load((self.work / "task.yaml").read_text())
        return loaded

    def environment(self, index: int | None) -> dict[str, str]:
        """Return the task's environment. Nothing is inherited from the test process."""
        values = {
            "PATH": f"{Path(sys.executable).parent}:{os.defpath}",
            "PYTHONDONTWRITEBYTECODE": "1",
            "INTERTIE_TASK": "projects/p/tasks/00-x",
            "INTERTIE_RUN": "1",
            "INTERTIE_WORK_DIR": str(self.work),
            "INTERTIE_OUTPUT_DIR": str(self.outputs),
            "INTERTIE_CHECKPOINT_DIR": str(self.checkpoints),
            "INTERTIE_SCRATCH": str(self.directory / "scratch"),
        }
        if index is not None:
            values["INTERTIE_ARRAY_INDEX"] = str(index)
        return values | {
            name: str(value) for name, value in self.spec["run"].get("env", {}).items()
        }

    def start(
        self, *script: str, index: int | None = None, extra: dict[str, str] | None = None
    ) -> subprocess.Popen[str]:
        """Start the task's command as it is written.

        To test a script by itself, pass its name and all its options as `script`.
        """
        process = subprocess.Popen(
            ["python", *script] if script else self.spec["run"]["command"],
            cwd=self.work,
            env=self.environment(index) | (extra or {}),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.started.append(process)
        return process

    def run(
        self, *script: str, index: int | None = None, extra: dict[str, str] | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Like `start`, and wait for the end."""
        process = self.start(*script, index=index, extra=extra)
        out, err = process.communicate(timeout=90)
        return subprocess.CompletedProcess(process.args, process.returncode, out, err)

    def close(self) -> None:
        for process in self.started:
            if process.poll() is None:
                process.send_signal(signal.SIGKILL)
            process.communicate()


CopyExample = Callable[[str, str], ExampleTask]
