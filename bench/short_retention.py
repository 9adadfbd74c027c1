"""Run a service whose retention takes minutes.

    python -m bench.short_retention SECONDS CERTIFICATE_SECONDS MODULE ...

The configuration refuses retention periods below 8 days, because a retried request must still find
its task. This launcher sets the clock of the cleanup jobs ahead, so that a period of `MINIMUM` ends
after SECONDS, limits references to SECONDS, and runs the hourly jobs more often. All other code has
the real clock. A scheduler also remembers only `TOMBSTONES` closed runs, so that this limit too is
reached early. With CERTIFICATE_SECONDS of 0, it issues certificates with normal lifetimes.
"""

import importlib
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from intertie.base.clock import SystemClock
from intertie.base.exit import exit_process
from intertie.base.values import changed
from intertie.identity.profile import LEAF_TTL_MS
from intertie.identity.spiffe import Role
from serverlib.blobs.references import Reference, References
from serverlib.config import millis

MINIMUM = "8d"
TOMBSTONES = 1_000


def shorten(module: str, keep_s: float) -> None:
    """Patch the cleanup jobs of the service in `module`."""
    app: Any = importlib.import_module(f"{module}.app")
    audit: Any = importlib.import_module("serverlib.audit.wiring")
    keep_ms = int(keep_s * 1000)
    ahead = SystemClock(millis(MINIMUM) - keep_ms)
    log_retention, init = audit.LogRetention, app.Sweeper.__init__

    def init_frequent(self: object, name: str, sweep: object, interval_s: float = keep_s) -> None:
        init(self, name, sweep, min(interval_s, keep_s / 4))

    audit.LogRetention = lambda log, _, **periods: log_retention(log, ahead, **periods)
    app.Sweeper.__init__ = init_frequent
    _shorten_references(keep_ms)
    if module == "federation":
        make_sweepers = app.make_sweepers
        app.make_sweepers = lambda *arguments: make_sweepers(*arguments[:-1], ahead)
        return
    plane: Any = importlib.import_module("regional.data_plane")
    logs: Any = importlib.import_module("regional.metering.membership_log")
    assignments: Any = importlib.import_module("regional.domain.admission.assignments")
    assignments.MAX_TOMBSTONES = TOMBSTONES
    requests, prune_log = app.Retention, logs.prune_log
    runs, data = plane.RunRetention, plane.TaskData
    app.Retention = lambda store, _, kind: requests(store, ahead, kind)
    logs.prune_log = lambda log, publisher, _, periods: prune_log(log, publisher, ahead, periods)
    plane.RunRetention = lambda loop, _, *rest: runs(loop, ahead, *rest)
    plane.TaskData = lambda loop, references, *_: data(loop, references, keep_ms, keep_ms)


@contextmanager
def short_certificates(seconds: float, roles: Iterable[Role]) -> Iterator[None]:
    """Limit the lifetime of the certificates that this process issues for some roles.

    With 0 seconds, they keep their normal lifetimes.
    """
    lifetimes_ms = dict.fromkeys(roles, int(seconds * 1000)) if seconds else {}
    with patch.dict(LEAF_TTL_MS, lifetimes_ms):
        yield


def _shorten_references(keep_ms: int) -> None:
    """A clock that is ahead would end the leases of running transfers, so shorten the periods."""
    new = References.new

    def new_short(self: References, *arguments: Any, **options: Any) -> Reference:
        reference = new(self, *arguments, **options)
        expires_ms = min(reference.expires_ms, self.clock.now().utc_ms + keep_ms)
        return changed(reference, expires_ms=expires_ms)

    References.new = new_short  # type: ignore[method-assign] # only in this launcher


if __name__ == "__main__":
    seconds, certificate_seconds, service, *rest = sys.argv[1:]
    shorten(service, float(seconds))
    short_lived = [Role.FEDERATION, Role.SCHEDULER, Role.NODE]
    with short_certificates(float(certificate_seconds), short_lived):
        exit_process(importlib.import_module(f"{service}.__main__").main(rest))
