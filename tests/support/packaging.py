"""An environment with the built wheels, outside the checkout."""

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

WITHOUT_LINUX = Path(__file__).with_name("without_linux.py")


@dataclass(frozen=True, slots=True)
class Installed:
    """An environment that holds wheels and what they require. It has nothing else, not even pip."""

    directory: Path

    @property
    def python(self) -> Path:
        """The interpreter of the environment."""
        return self.directory / "bin" / "python"

    def install(self, *wheels: Path | str) -> None:
        """Install wheels with the newest dependencies that they allow."""
        pip = (sys.executable, "-m", "pip", "--python", self.python)
        # Compiling all files would take longer than compiling those that the tests import.
        self.run(*pip, "install", "--quiet", "--no-input", "--no-compile", *wheels)

    def run(self, *command: str | Path) -> str:
        """Run a command away from the checkout and return what it prints."""
        done = subprocess.run(
            command, cwd=self.directory, check=False, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout
