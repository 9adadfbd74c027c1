"""A small tmpfs that a test can fill completely. Needs root and permission to mount."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

BLOCK = bytes(4096)


@dataclass(frozen=True)
class SmallDisk:
    """A mounted tmpfs. Call `unmount` at the end."""

    path: Path

    @classmethod
    def mount(cls, path: Path, size: int) -> "SmallDisk | None":
        """Mount a tmpfs of `size` bytes. Return None if this machine does not permit it."""
        path.mkdir(parents=True, exist_ok=True)
        options = f"size={size},mode=0700"
        command = ["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(path)]
        if (
            os.geteuid() != 0
            or subprocess.run(command, capture_output=True, check=False).returncode
        ):
            return None
        return cls(path)

    def fill(self, leave_bytes: int = 0) -> None:
        """Use up all free space, except for `leave_bytes`."""
        with (self.path / "filler").open("ab", buffering=0) as filler:
            try:
                while True:
                    filler.write(BLOCK)
            except OSError:
                filler.truncate(filler.tell() - leave_bytes)

    def free(self) -> None:
        """Release the space used by `fill`."""
        (self.path / "filler").unlink(missing_ok=True)

    def unmount(self) -> None:
        """Unmount the file system and discard its contents."""
        subprocess.run(["umount", "--lazy", str(self.path)], check=True)
