"""The pause of a server after a restore (ADR 10)."""

from intertie.base.values import Value
from intertie.errors import IntertieError, Reason, error

CONFIRM_COMMAND = "intertie admin confirm-restore"


class RestorePause(Value, frozen=True, kw_only=True):
    """`since_ms` is the UTC time of a restore that awaits its confirmation, or 0."""

    since_ms: int = 0

    @property
    def is_paused(self) -> bool:
        """Whether the server starts no run, makes no copy and accepts no older join token."""
        return self.since_ms > 0

    def confirmation_error(self, seen: "RestorePause") -> IntertieError | None:
        """Return WRONG_STATE if an administrator confirms another restore than the current one."""
        if not self.is_paused or seen == self:
            return None
        return error(
            Reason.WRONG_STATE,
            "The confirmation is not for the latest restore.",
            remedy="Read the pause again, check what that restore has undone, and confirm it.",
        )
