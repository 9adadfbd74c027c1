"""Whether a project and a region agree that it is the project's home (docs/operate/home.md)."""

from enum import StrEnum

from intertie.base.values import Value


class HomeState(StrEnum):
    """The state of a home. Only an AGREED home gives any rights."""

    AGREED = "AGREED"
    NEEDS_OPERATOR = "NEEDS_OPERATOR"
    NEEDS_MANAGER = "NEEDS_MANAGER"
    UNTRUSTED = "UNTRUSTED"
    UNKNOWN = "UNKNOWN"


class HomeAgreement(Value, frozen=True, kw_only=True):
    """A home that a project's manager, a region's operator, or both have set."""

    project: str
    region: str
    state: HomeState

    @property
    def command(self) -> str:
        """The command that completes the agreement, or "" if there is none."""
        commands = {
            HomeState.NEEDS_OPERATOR: f"intertie pool lend --add-home {self.project} --reason home",
            HomeState.NEEDS_MANAGER: f"intertie project update {self.project} --home {self.region}",
            HomeState.UNTRUSTED: f"intertie project trust {self.project} --add {self.region}",
        }
        return commands.get(self.state, "")
