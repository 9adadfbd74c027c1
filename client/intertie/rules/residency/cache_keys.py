"""Opaque keys for the images, environments and inputs that nodes cache.

Nodes report the keys that they hold, so that routing and placement can prefer them. A key is only a
hint: it gives no access to a cache entry.

The key of a restricted task is derived from its routing metadata (project, task name, input name)
and not from its payload, because the hash of a URI would let the federation confirm a guess.

Inside a region, the key of a partner's project ends with `.PARTNER`. Each federation gets only its
own keys, because it could confirm guesses about the others.
"""

import hashlib
import re
from collections.abc import Mapping
from functools import lru_cache

from intertie.model.builds import builds_of
from intertie.model.inputs import MOUNT, VOLUME, items_of
from intertie.model.partners import PARTNER_NAME, unqualified_project
from intertie.model.spec import TaskSpec
from intertie.rules.residency.constraints import constraints_of

MAX_REPORTED_KEYS = 128
"""How many keys a node or a region reports: those with the most bytes."""
KEY_LENGTH = 16
_KEY = re.compile(rf".{{{KEY_LENGTH}}}(\.{PARTNER_NAME.pattern})?")


def cache_keys(
    spec: TaskSpec, project: str, digests: Mapping[str, str] | None = None, *, principal: str = ""
) -> Mapping[str, str]:
    """Return a key for each field of a spec that can be cached, such as `run.image`, `data[0]`.

    If the spec is only routing metadata, `digests` are the `source_digests` of the complete one.
    `run.caches` belong to one user, so they have keys only with a `principal`.
    """
    own = dict(source_digests(spec))
    for number, path in enumerate(spec.run.caches if principal else ()):
        own[f"run.caches[{number}]"] = f"{principal} {number if _is_restricted(spec) else path}"
    given = digests if digests and not _is_restricted(spec) else {}
    name = unqualified_project(project)
    suffix = project.removeprefix(name)
    return {field: _hash(f"{name}\0{given.get(field, own[field])}") + suffix for field in own}


def keys_of(cached: Mapping[str, int], federation: str) -> dict[str, int]:
    """Return the entries of one federation in a region's cache summary, as it computes them."""
    suffix = f".{federation}" if federation else ""
    return {key[:KEY_LENGTH]: size for key, size in cached.items() if key[KEY_LENGTH:] == suffix}


def source_digests(spec: TaskSpec) -> Mapping[str, str]:
    """Return the part of each key that does not depend on the project."""
    run = spec.run
    if not (run.image or run.variants or run.python or spec.data or spec.model_weights):
        return {}
    is_restricted = _is_restricted(spec)
    sources = {
        field: item.name if is_restricted else item.uri
        for field, item in items_of(spec)
        if not item.uri.startswith(VOLUME) and item.mode != MOUNT
    }
    if is_restricted:
        sources |= {field: f"{field} of {spec.name}" for field in ("run.image", "run.python")}
    else:
        if images := run.image + " ".join(variant.image for variant in run.variants).strip():
            sources["run.image"] = images
        if pythons := list(filter(None, (run.python, *(each.python for each in run.variants)))):
            sources["run.python"] = " ".join((images, *map(repr, pythons)))
    if builds := builds_of(run):
        recipe = "run.build" if is_restricted else repr(builds)
        sources["run.build"] = f"{sources.get('run.image')} {sources.get('run.python')} {recipe}"
    return {field: _hash(source) for field, source in sources.items()}


def _is_restricted(spec: TaskSpec) -> bool:
    return spec.payload is not None or constraints_of(spec).is_restricted


def largest(cached: Mapping[str, int]) -> dict[str, int]:
    """Return the entries of a cache summary that are worth reporting."""
    return dict(sorted(cached.items(), key=lambda entry: -entry[1])[:MAX_REPORTED_KEYS])


def is_valid_summary(cached: Mapping[str, int]) -> bool:
    """Return whether a peer's cache summary is within the limits."""
    return len(cached) <= MAX_REPORTED_KEYS and all(
        _KEY.fullmatch(key) and 0 <= size < 1 << 50 for key, size in cached.items()
    )


class CacheDirectory:
    """Which places, nodes or regions, have how many bytes of each key."""

    def __init__(self) -> None:
        self.by_key: dict[str, dict[str, int]] = {}
        self._by_place: dict[str, Mapping[str, int]] = {}

    def update(self, place: str, cached: Mapping[str, int]) -> bool:
        """Replace the summary of a place. Return whether it has changed."""
        if cached == self._by_place.get(place, {}):
            return False
        for key in self._by_place.pop(place, ()):
            del self.by_key[key][place]
            if not self.by_key[key]:
                del self.by_key[key]
        for key, size in cached.items():
            self.by_key.setdefault(key, {})[place] = size
        if cached:
            self._by_place[place] = cached
        return True


@lru_cache(maxsize=4_096)
def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:KEY_LENGTH]
