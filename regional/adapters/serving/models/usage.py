"""Sum the tokens of each key from HAProxy's log lines. tokens.lua defines their format."""

from collections import Counter, defaultdict

from intertie.base.interfaces import Clock
from intertie.model.service_routes import KeyUsage
from serverlib.model.service_routes import ServiceRoute

_FIELDS = ("requests", "uncounted", "prompt_tokens", "completion_tokens")
_MAX_WORKERS = 128
"""More than can be alive at a time (`MAX_OLD_WORKERS`)."""


class TokenUsage:
    """Counts from its creation. A line has a worker's totals, so it may be repeated or skipped."""

    def __init__(self, clock: Clock) -> None:
        self.live_workers = set[str]()
        """The PIDs of the workers that can still log their totals."""
        self._since_ms = clock.now().utc_ms
        self._workers: dict[str, dict[tuple[str, str], Counter[str]]] = {}
        self._totals = defaultdict[tuple[str, str], Counter[str]](Counter)

    def add(self, line: str) -> None:
        """Count what is new in a line that starts with `tokens`."""
        match line.split():
            case ["tokens", worker, service, caller, *numbers, _] if len(numbers) == len(_FIELDS):
                counts = Counter(dict(zip(_FIELDS, map(int, numbers), strict=True)))
                seen = self._workers.setdefault(worker, {})
                key = "" if caller == "anonymous" or ":" in caller else caller
                self._totals[service, key] += counts - seen.get((service, caller), Counter())
                seen[service, caller] = counts
                if len(self._workers) > _MAX_WORKERS:
                    ended = (w for w in self._workers if w.split("@")[0] not in self.live_workers)
                    self._workers.pop(next(ended, ""), None)

    def of(self, route: ServiceRoute) -> tuple[KeyUsage, ...]:
        """Return the usage of a service's valid keys, and that of its callers without a key."""
        return tuple(
            KeyUsage(key_sha256=key, since_ms=self._since_ms, **counts)
            for key in (*route.key_sha256s, "")
            if (counts := self._totals.get((f"{route.project}/{route.name}", key)))
        )
