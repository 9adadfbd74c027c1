"""Give all ranks and attempts of a task the versions that its first node has resolved (ADR 17).

A node knows a pin by its field, such as `data[0]`. The region stores it under a key that also has
a digest of what the field names, because a URI can differ between ranks and attempts, and a retry
can change the requirements. An empty pin means that the node has reported no version.
"""

import hashlib
import json
from collections.abc import Mapping
from contextlib import suppress

from intertie.base.values import changed
from intertie.errors import CallerError
from intertie.model.features import PINS
from intertie.model.inputs import items_of
from intertie.model.pins import BUILD_FIELD, MAX_PIN_CHARS, PYTHON_FIELD, can_change, is_locked
from intertie.model.pool import NodeCapability
from intertie.model.variables import expand_uri
from regional.domain.runs.commands import environment
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import StartRun


def awaits_rank_0(run: RegionRank) -> bool:
    """Return whether a rank must wait for rank 0, which resolves the names for the gang."""
    if not run.rank:
        return False
    image = run.variant_spec.run.image
    if image and "@" not in image and not run.image_digest:
        return True
    missing = set(_unresolved(run).values())
    return bool(missing) and not missing.isdisjoint(_keys(changed(run, rank=0)).values())


def new_pins(run: RegionRank, reported: Mapping[str, str]) -> dict[str, str]:
    """Return the pins that a rank lacks, by key, from the report of its node after staging."""
    pins = {key: reported.get(field, "") for field, key in _unresolved(run).items()}
    return {key: pin if len(pin) <= MAX_PIN_CHARS else "" for key, pin in pins.items()}


def with_pins(command: StartRun, run: RegionRank, node: NodeCapability) -> StartRun:
    """Add a rank's pins to its command, unless the node would refuse the field."""
    known = {**run.request.pins, **run.pins}
    if not known or PINS not in node.features:
        return command
    pins = {field: known[key] for field, key in _keys(run).items() if known.get(key)}
    return changed(command, pins=pins)


def _unresolved(run: RegionRank) -> dict[str, str]:
    return {
        field: key
        for field, key in _keys(run).items()
        if key not in run.pins and key not in run.request.pins
    }


def _keys(run: RegionRank) -> dict[str, str]:
    """Return the key of each field of a rank that needs a pin."""
    keys = {}
    for field, item in items_of(run.spec):
        if can_change(item.uri):
            with suppress(CallerError):  # The node reports a variable that is not set.
                keys[field] = _key(field, expand_uri(field, item.uri, environment(run)))
    section = run.variant_spec.run
    python = section.python
    build = section.build
    if python is None and build is None:
        return keys
    named: list[object] = [section.image, [each.sha256 for each in section.files]]
    if python is not None:
        named += [python.file, python.requirements, python.extras, python.groups]
        named += [python.version, python.cache_key]
        if not is_locked(python):
            keys[PYTHON_FIELD] = _key(PYTHON_FIELD, *named)
    if build is not None:
        keys[BUILD_FIELD] = _key(BUILD_FIELD, *named, build.script, build.files, build.cache_key)
    return keys


def _key(field: str, *named: object) -> str:
    return f"{field} {hashlib.sha256(json.dumps(named).encode()).hexdigest()[:16]}"
