"""The wheel, built once and installed outside the checkout beside the newest dependencies."""

import subprocess
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent


@dataclass(frozen=True, slots=True)
class Installed:
    """An environment that holds the wheel and what the wheel requires, nothing else."""

    directory: Path

    @property
    def python(self) -> Path:
        """The interpreter of the environment."""
        return self.directory / "bin" / "python"

    def run(self, *command: str | Path) -> str:
        """Run a command away from the checkout and return what it prints."""
        done = subprocess.run(
            command, cwd=self.directory, check=False, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout
