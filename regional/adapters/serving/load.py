"""Derive load reports from HAProxy's counters."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from regional.adapters.serving.files import service_id
from regional.adapters.serving.requests import RequestLog
from serverlib.haproxy.process import Stat
from serverlib.model.service_routes import ServiceLoad, ServiceLoadReport, ServiceRoute


def load_report(
    routes: Iterable[ServiceRoute],
    stats: Sequence[Stat],
    ready: Mapping[str, list[str]],
    requests: RequestLog,
) -> ServiceLoadReport:
    """Return the peak load since the previous counters. `ready` lists tasks by `service_id`."""
    in_flight = Counter[str]()
    queued = Counter[str]()
    spilled = Counter[str]()
    sockets = Counter[str]()
    queued_sockets = Counter[str]()
    for row in stats:
        service, _, kind = row.backend.partition(":")
        if kind == "local" and row.server == "BACKEND":
            waiting = max(row.queued, row.peak_queued)
            in_flight[service] += max(row.active - row.queued, row.peak_active - waiting)
            queued[service] += waiting
        elif kind.startswith("sockets"):
            if row.server == "BACKEND":
                queued_sockets[service] += row.queued
            elif row.server != "next":
                sockets[service] += row.active
        elif kind == "wait":  # Its server holds the requests whose wait is over.
            queued[service] += row.active if row.server == "BACKEND" else -row.active
        elif kind not in ("try0", "queue0") and row.server in ("try", "queue"):
            spilled[service] += max(row.active, row.peak_active)
    loads = [
        ServiceLoad(
            project=route.project,
            name=route.name,
            in_flight=in_flight[key],
            queued=queued[key],
            spilled=spilled[key],
            websockets=sockets[key],
            queued_websockets=queued_sockets[key],
            ready=tuple(sorted(ready.get(key, ()))),
            traffic=requests.traffic(route),
            usage=requests.tokens.of(route),
        )
        for route in routes
        for key in [service_id(route.project, route.name)]
    ]
    return ServiceLoadReport(services=tuple(loads))
