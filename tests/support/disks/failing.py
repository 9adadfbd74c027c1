"""A disk that fails or hangs under a live process, for files whose paths begin alike.

A small C library comes before the real calls (`failing.c`); a file says what goes wrong now.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from tests.support.native import compile_library

SOURCE = Path(__file__).with_name("failing.c")


@dataclass(frozen=True)
class FailingDisk:
    """Faults of all processes that run with its `environment`. `directory` holds its own files."""

    directory: Path

    @property
    def environment(self) -> Mapping[str, str]:
        """For the processes; NoCompilerError without a C compiler."""
        library = self.directory / "failing.so"
        if not library.exists():
            compile_library(SOURCE, library)
        return {"LD_PRELOAD": str(library), "INTERTIE_DISK_FAULTS": str(self._faults)}

    def refuse(self, files: Path) -> None:
        """Writing and syncing files whose paths begin so fail with EIO from now on."""
        self._tell(f"eio {files}")

    def slow_down(self, files: Path, sync_s: int) -> None:
        """Each sync of files whose paths begin so takes so much longer from now on."""
        self._tell(f"slow {files} {sync_s}")

    def heal(self) -> None:
        """All is well again; what hangs ends as it began. Idempotent."""
        self._faults.unlink(missing_ok=True)

    @property
    def _faults(self) -> Path:
        return self.directory / "faults"

    def _tell(self, fault: str) -> None:
        new = self._faults.with_suffix(".new")
        new.write_text(f"{fault}\n", encoding="utf-8")
        new.replace(self._faults)
