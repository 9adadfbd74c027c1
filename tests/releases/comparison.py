"""Compare what the working tree prints with what a release has printed."""

from collections.abc import Iterator
from typing import Any

_MISSING = "(missing)"
_UNFINISHED = {"assigned", "running", "unknown", "cancelling", "merged", "web"}
"""The tasks that had a run at the power cut. They go on as soon as the servers start."""
_FINISHED = {"succeeded", "sweep", "borrowed", "failed", "cancelled", "held", "desk"}
"""The tasks whose usage is complete."""
_LASTING_FIELDS = ("name", "spec", "principal", "request_id", "create_time", "user")
"""What is compared of those tasks."""
_MOMENTARY = {
    "service show": ("settled", "ca_bundle", "trust_pem", "reachable"),
    "project show": ("usage_ms", "update_time", "quota_usage", "spent"),
    "region list": ("summary", "reachability", "software", "seen_time", "assigned_runs"),
    "partner list": ("problem",),
    "task show": ("gaps",),
}
"""The fields of each command that describe the present, and not what is stored."""


def differences(command: str, old: Any, new: Any) -> list[str]:
    """Return each value that `new` has lost or changed. It may have more fields and events."""
    if command.startswith("task events"):
        new = {**new, "events": new["events"][: len(old["events"])]}
    if command.startswith("service show"):
        old = {key: value for key, value in old.items() if key != "replicas"}
    if command.startswith("bill usage"):
        old = {"rows": [row for row in old["rows"] if row["name"] in _FINISHED]}
        new = {"rows": [row for row in new["rows"] if row["name"] in _FINISHED]}
    ignored = {field for start, each in _MOMENTARY.items() if start in command for field in each}
    return list(_compare(old, new, command, ignored))


def _compare(old: Any, new: Any, path: str, ignored: set[str]) -> Iterator[str]:
    if isinstance(old, dict) and isinstance(new, dict):
        is_unfinished = old.get("spec", {}).get("name") in _UNFINISHED
        for key in old.keys() & _LASTING_FIELDS if is_unfinished else old.keys() - ignored:
            yield from _compare(old[key], new.get(key, _MISSING), f"{path}.{key}", ignored)
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, pair in enumerate(zip(old, new, strict=True)):
            yield from _compare(*pair, f"{path}[{index}]", ignored)
    elif old != new:
        yield f"{path}: {old!r} is now {new!r}"
