"""Record IDs (rids): the natural keys that make appending a record idempotent.

    usage                 <task>/<epoch>.<sub>/<rank>/<interval>/<meter>
    run_end, placement    <task>/<epoch>.<sub>/<rank>/<kind>
    adjustment            <rid>/adj/<n>
    void                  <rid>/void/<n>
    heartbeat             heartbeat/<n>          key_rotation   key_rotation/<n>
    period_close          <payer>/<YYYY-MM>

`<epoch>` is `<generation>-<n>`. IDs are compared as strings, so numbers have no leading zeros.
"""

import re
from dataclasses import dataclass

from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.record_ids import ID, MONTH, NUMBER, TOKEN

MAX_RID = 512

_RUN = rf"(?P<task>{ID.pattern})/(?P<run>{TOKEN.pattern})/(?P<rank>{NUMBER})"
_USAGE = rf"{_RUN}/(?P<interval>{NUMBER})/(?P<meter>[a-z]+\.[a-z_]+)"
_FORMS = (
    ("usage", re.compile(_USAGE)),
    ("run_end", re.compile(rf"{_RUN}/run_end")),
    ("placement", re.compile(rf"{_RUN}/placement")),
    ("adjustment", re.compile(rf"(?P<base>{_USAGE})/adj/(?P<n>[1-9][0-9]{{0,8}})")),
    ("void", re.compile(rf"(?P<base>{_USAGE})/void/(?P<n>[1-9][0-9]{{0,8}})")),
    ("heartbeat", re.compile(r"heartbeat/(?P<n>[1-9][0-9]{0,15})")),
    ("key_rotation", re.compile(r"key_rotation/(?P<n>[1-9][0-9]{0,15})")),
    ("period_close", re.compile(rf"(?P<payer>{ID.pattern})/(?P<month>{MONTH.pattern})")),
)


@dataclass(frozen=True, slots=True)
class Rid:
    """A parsed record ID. Fields that do not apply to its kind are empty or -1."""

    kind: str
    task: str = ""
    run: str = ""
    rank: int = -1
    interval: int = -1
    meter: str = ""
    base: str = ""
    n: int = -1
    payer: str = ""
    month: str = ""


def usage_rid(task: str, run: str, rank: int, interval: int, meter: str) -> str:
    """Return the ID of a usage record."""
    assert rank >= 0, f"negative rank {rank}"
    assert interval >= 0, f"negative interval {interval}"
    return f"{task}/{run}/{rank}/{interval}/{meter}"


def run_rid(task: str, run: str, rank: int, kind: str) -> str:
    """Return the ID of a run_end or placement record."""
    assert kind in ("run_end", "placement"), f"unexpected kind {kind}"
    assert rank >= 0, f"negative rank {rank}"
    return f"{task}/{run}/{rank}/{kind}"


def unique_key(rid: str) -> str:
    """Return the key that must be unique within a log.

    This is the rid, except for a run_end: a run ends only once, so its key omits the sub-epoch
    (`<task>/<epoch>/<rank>/run_end`).
    """
    if not rid.endswith("/run_end"):
        return rid
    task, _, rest = rid.partition("/")
    run, _, end = rest.partition("/")
    return f"{task}/{run.partition('.')[0]}/{end}"


def parse_rid(text: str) -> Rid:
    """Parse a record ID. Raises MeteringError if it is malformed."""
    if len(text) <= MAX_RID:
        for kind, form in _FORMS:
            match = form.fullmatch(text)
            if match is not None:
                return _rid(kind, match.groupdict())
    raise MeteringError(ErrorCode.NON_CANONICAL, f"rid: {text[:120]!r} is not a valid record ID")


def _rid(kind: str, parts: dict[str, str]) -> Rid:
    return Rid(
        kind=kind,
        task=parts.get("task", ""),
        run=parts.get("run", ""),
        rank=int(parts.get("rank", "-1")),
        interval=int(parts.get("interval", "-1")),
        meter=parts.get("meter", ""),
        base=parts.get("base", ""),
        n=int(parts.get("n", "-1")),
        payer=parts.get("payer", ""),
        month=parts.get("month", ""),
    )
