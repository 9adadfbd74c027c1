"""Runtime settings and rehearsed changes, as the API shows them (docs/operate/change-gate.md)."""

from intertie.base.values import Value

MAX_REHEARSAL_MS = 600_000


class Setting(Value, frozen=True, kw_only=True):
    """One setting. `source` is `default`, `configuration` or `override`."""

    name: str
    value: str
    source: str


class GateOptions(Value, frozen=True, kw_only=True):
    """Whether a change is rehearsed first. `force_reason` and `dry_run` imply `rehearse`."""

    rehearse: bool = False
    force_reason: str = ""
    dry_run: bool = False


class Rehearsal(Value, frozen=True, kw_only=True):
    """The record of one rehearsed change. `report` is the JSON of a `Report`, or empty."""

    name: str
    action: str
    creator: str
    created_ms: int
    decision: str
    problem: str = ""
    gate: GateOptions = GateOptions()
    report: bytes = b""
