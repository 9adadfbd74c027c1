"""Makes writes fail or hang in a running process, for all files with a given path prefix.

The preloaded library `failing.c` intercepts the calls and reads the current fault from a file.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from tests.support.native import compile_library

SOURCE = Path(__file__).with_name("failing.c")


@dataclass(frozen=True)
class FailingDisk:
    """Controls the disk faults of all processes that run with `environment`."""

    directory: Path

    @property
    def environment(self) -> Mapping[str, str]:
        """Environment variables that preload the library. Needs a C compiler."""
        library = self.directory / "failing.so"
        if not library.exists():
            compile_library(SOURCE, library)
        return {"LD_PRELOAD": str(library), "INTERTIE_DISK_FAULTS": str(self._faults)}

    def refuse(self, files: Path) -> None:
        """Make writes and syncs fail with EIO for paths with this prefix."""
        self._set_fault(f"eio {files}")

    def slow_down(self, files: Path, sync_s: int) -> None:
        """Delay each sync by `sync_s` seconds for paths with this prefix."""
        self._set_fault(f"slow {files} {sync_s}")

    def heal(self) -> None:
        """Remove the fault. Syncs that are already delayed still take their full time."""
        self._faults.unlink(missing_ok=True)

    @property
    def _faults(self) -> Path:
        return self.directory / "faults"

    def _set_fault(self, fault: str) -> None:
        new = self._faults.with_suffix(".new")
        new.write_text(f"{fault}\n", encoding="utf-8")
        new.replace(self._faults)
