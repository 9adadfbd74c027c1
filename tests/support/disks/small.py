"""A small file system that a test can fill completely. Needs root and permission to mount."""

import os
import shutil
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path

BLOCK = bytes(4096)


@dataclass(frozen=True)
class SmallDisk:
    """A mounted file system. Call `unmount` at the end."""

    path: Path

    @classmethod
    def mount(cls, path: Path, size: int, inodes: int = 100_000) -> "SmallDisk | None":
        """Mount a tmpfs of `size` bytes. Return None if this machine does not permit it."""
        path.mkdir(parents=True, exist_ok=True)
        options = f"size={size},nr_inodes={inodes},mode=0700"
        command = ["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(path)]
        if (
            os.geteuid() != 0
            or subprocess.run(command, capture_output=True, check=False).returncode
        ):
            return None
        return cls(path)

    @classmethod
    def mount_ext4(cls, path: Path, size: int) -> "SmallDisk | None":
        """Like `mount`, but with ext4 on a loop device."""
        path.mkdir(parents=True, exist_ok=True)
        image = path.with_suffix(".img")
        subprocess.run(["/usr/sbin/mkfs.ext4", "-q", image, f"{size >> 10}k"], check=True)
        command = ["mount", "-o", "loop,errors=remount-ro", str(image), str(path)]
        done = subprocess.run(command, capture_output=True, check=False)
        return None if done.returncode else cls(path)

    def abort(self) -> None:
        """Make ext4 read-only as an error does. A plain remount fails while files are open."""
        subprocess.run(["mount", "-o", "remount,abort", str(self.path)], check=False)

    def fill(self, leave_bytes: int = 0) -> None:
        """Use up all free space, except for `leave_bytes`."""
        with (self.path / "filler").open("ab", buffering=0) as filler:
            try:
                while True:
                    filler.write(BLOCK)
            except OSError:
                filler.truncate(filler.tell() - leave_bytes)

    def fill_inodes(self) -> None:
        """Use up all free inodes."""
        (self.path / "fillers").mkdir(exist_ok=True)
        with suppress(OSError):
            for number in count():
                (self.path / "fillers" / str(number)).touch()

    def free(self) -> None:
        """Release the space used by `fill` and `fill_inodes`."""
        shutil.rmtree(self.path / "fillers", ignore_errors=True)
        (self.path / "filler").unlink(missing_ok=True)

    def unmount(self) -> None:
        """Unmount the file system and discard its contents."""
        subprocess.run(["umount", "--lazy", str(self.path)], check=True)
