"""The versions of a stored format, and the steps between them (docs/reference/stored-formats.md).

A format's list of steps only grows, so what any release since 0.6.0 has stored opens for good.
A step is frozen: it works on JSON or SQL, imports no live model, and never refuses.
`tests/unit/stored_formats/test_frozen_steps.py` checks that.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Self

from intertie.errors import Reason, error
from intertie.transport.versions import software

JsonStep = Callable[[dict[str, Any]], None]
"""Changes a JSON object in place."""


@dataclass(frozen=True)
class Migrations[Step]:
    """The steps of one format. The first leads from version `oldest` to the next one."""

    oldest: int
    steps: tuple[Step, ...] = ()

    @property
    def newest(self) -> int:
        """The version that this program writes."""
        return self.oldest + len(self.steps)

    def up_to(self, version: int) -> Self:
        """Return the list as it was when `version` was the newest."""
        return replace(self, steps=self.steps[: version - self.oldest])

    def check(self, found: int, location: str) -> None:
        """Refuse a version that this program cannot open. `location` names the data in errors.

        Raises:
            IntertieError: STATE_DIR_OLDER or STATE_DIR_NEWER.
        """
        if found < self.oldest:
            raise error(
                Reason.STATE_DIR_OLDER,
                f"{location} has format version {found}, which is from before Intertie 0.6.",
                remedy="It is unchanged. If it is from 0.5, start 0.6.1 with it once. If it is "
                "older, start with an empty directory or database.",
                metadata={"path": location},
            )
        if found > self.newest:
            raise error(
                Reason.STATE_DIR_NEWER,
                f"{location} has format version {found}, but Intertie {software()} reads only "
                f"up to version {self.newest}.",
                remedy="It is unchanged. Run the release that wrote it, or a newer one.",
                metadata={"found": str(found), "newest_known": str(self.newest), "path": location},
            )

    def pending(self, found: int, location: str) -> dict[int, Step]:
        """Return the steps that `found` lacks, by the version that each makes. See `check`."""
        self.check(found, location)
        return dict(enumerate(self.steps[found - self.oldest :], start=found + 1))
