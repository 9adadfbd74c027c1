"""A small file system of memory, to fill to its last block: needs root, and leave to mount."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

BLOCK = bytes(4096)


@dataclass(frozen=True)
class SmallDisk:
    """One that is mounted at a path; `unmount` it in the end."""

    path: Path

    @classmethod
    def mount(cls, path: Path, size: int) -> "SmallDisk | None":
        """Make one of some bytes; None where this machine lets us mount nothing."""
        path.mkdir(parents=True, exist_ok=True)
        options = f"size={size},mode=0700"
        command = ["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(path)]
        if (
            os.geteuid() != 0
            or subprocess.run(command, capture_output=True, check=False).returncode
        ):
            return None
        return cls(path)

    def fill(self) -> None:
        """Take all that is left."""
        with (self.path / "filler").open("ab", buffering=0) as filler:
            try:
                while True:
                    filler.write(BLOCK)
            except OSError:
                pass

    def free(self) -> None:
        """Give it back; idempotent."""
        (self.path / "filler").unlink(missing_ok=True)

    def unmount(self) -> None:
        """Let it go, with all that is on it."""
        subprocess.run(["umount", "--lazy", str(self.path)], check=True)
