"""What a lab's head, a worker's agent and its upgrade timer agree on (ADR 59)."""

import re

from intertie.base.values import Value
from intertie.errors import invalid

PIN_FILE = "upgrade-key"
"""In a node's identity directory. It has an `UpgradePin`, and only `intertie join` writes it."""
OUTCOME_FILE = "upgrade.json"
"""In an agent's state directory. It has an `UpgradeOutcome`."""
RETRY_FILE = "upgrade-retry.json"
"""In an agent's state directory, while its upgrade timer repeats a release that has failed."""
SESSION_PROBE_FILE = "awaiting-session"
"""In an agent's state directory. The agent deletes it when it is connected to its region."""
REPORT_DETAIL = "upgrade"
"""The key of `NodeCapability.probe_details` that has an `UpgradeReport` as JSON."""


class UpgradePin(Value, frozen=True, kw_only=True):
    """The port of the head's console, and the Ed25519 key of its releases in hex."""

    port: int
    key: str

    @classmethod
    def parse(cls, text: str, field: str) -> UpgradePin:
        """Parse `PORT:KEY`. Raises INVALID_FIELD."""
        found = re.fullmatch(r"([0-9]{1,5}):([0-9a-f]{64})", text.strip())
        if found is None or not 0 < int(found[1]) < 65_536:
            raise invalid(field, "is not PORT:KEY.", remedy="Paste the whole line for a worker.")
        return cls(port=int(found[1]), key=found[2])

    def __str__(self) -> str:
        return f"{self.port}:{self.key}"


class UpgradeOutcome(Value, frozen=True, kw_only=True):
    """The last release that a worker has tried. `failure` is empty if it has succeeded."""

    serial: int = 0
    failure: str = ""


class UpgradeReport(Value, frozen=True, kw_only=True):
    """The bundle that an agent runs, and the pin that its node follows, or ""."""

    build: str = ""
    pin: str = ""
    outcome: UpgradeOutcome = UpgradeOutcome()
