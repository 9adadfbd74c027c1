"""Sample workloads: a snapshot with jitter, and assumed guest demand."""

import math
from collections import defaultdict
from collections.abc import Sequence
from random import Random
from statistics import fmean

from intertie.base.values import changed
from intertie.model.validate import resource_requests
from intertie.rules.scheduling.rehearsal import Change
from intertie.rules.scheduling.snapshot import Arrival, TwinSnapshot
from twin.rehearsal.metrics import capacity
from twin.traces.convert import task_spec

_MAX_SHIFT_MS = 3_600_000
_MAX_CPU_GUESTS = 5_000
_MIN_GUEST_MS, _MAX_GUEST_MS = 600_000, 12 * 3_600_000


def with_jitter(snapshot: TwinSnapshot, rng: Random) -> TwinSnapshot:
    """Vary run times by up to 10%, and shift each burst of a project by up to 2% of the period."""
    period_ms = snapshot.duration_ms
    width_ms = max(1, min(_MAX_SHIFT_MS, period_ms // 50))
    shifts = defaultdict[tuple[str, int], int](lambda: rng.randint(-width_ms, width_ms))
    arrivals = []
    for task in snapshot.arrivals:
        submit_ms, spread_ms = task.submit_ms, task.work_ms // 10
        if 0 <= submit_ms <= period_ms and not task.is_running:
            submit_ms = min(period_ms, abs(submit_ms + shifts[task.project, submit_ms // width_ms]))
        if timeout_ms := snapshot.specs[task.spec].run.timeout:  # Jitter must not decide a timeout.
            spread_ms = min(spread_ms, abs(timeout_ms - task.work_ms) // 2)
        work_ms = task.work_ms + rng.randint(-spread_ms, spread_ms)
        arrivals.append(changed(task, submit_ms=submit_ms, work_ms=work_ms))
    return changed(snapshot, arrivals=tuple(arrivals))


def guest_capacity(snapshot: TwinSnapshot) -> dict[str, float]:
    """Return the devices for guests with GPUs and the cores for others, if there are any.

    The cores are those of the nodes without devices or, if that is more, the same part of all cores
    as jobs without devices have of the workload.
    """
    totals = capacity(snapshot, Change())
    groups = (group for region in snapshot.regions for group in region.nodes)
    cores = sum(g.count * g.capability.cpu / 1000 for g in groups if not g.capability.devices)
    if totals["cpu"] < math.inf:
        requests = [resource_requests(spec)[0] for spec in snapshot.specs]
        work = [(requests[task.spec], task.work_ms) for task in snapshot.arrivals]
        of_all = sum(r.nodes * r.cpu * ms for r, ms in work)
        without_devices = sum(r.nodes * r.cpu * ms for r, ms in work if not r.devices)
        cores = max(cores, totals["cpu"] * without_devices / max(1, of_all))
    return {kind: size for kind, size in (("device", totals["device"]), ("cpu", cores)) if size}


def guest_samples(like: TwinSnapshot, kind: str) -> list[Arrival]:
    """Return the single-node tasks with devices, or without any if `kind` is `cpu`."""
    requests = (resource_requests(spec)[0] for spec in like.specs)
    is_sample = [r.nodes == 1 and bool(r.devices) == (kind == "device") for r in requests]
    return [task for task in like.arrivals if is_sample[task.spec]]


def with_guests(
    snapshot: TwinSnapshot,
    rng: Random,
    *,
    like: TwinSnapshot,
    kinds: Sequence[str],
    load: float,
    timeout_ms: int = 0,
) -> TwinSnapshot:
    """Add guests that arrive as a Poisson process and ask for `load` of each of `kinds`.

    They have the sizes and run times (10 minutes to 12 hours) of the `guest_samples` of `like`.
    With a `timeout_ms`, they declare that timeout and end within it.
    """
    longest_ms = min(_MAX_GUEST_MS, timeout_ms or _MAX_GUEST_MS)
    requests = [resource_requests(spec)[0] for spec in like.specs]
    sizes = [(r.device_millis or r.cpu) / 1000 for r in requests]
    specs, tasks = list(snapshot.specs), list(snapshot.arrivals)
    for resources in (spec.resources for spec in like.specs):
        any_model = changed(resources, accelerators=changed(resources.accelerators, model=()))
        specs.append(task_spec(any_model, nodes=1, timeout=timeout_ms, is_guest=True))
    for kind in kinds:
        models = guest_samples(like, kind)
        wanted = load * guest_capacity(snapshot)[kind]
        shortest_ms = _MIN_GUEST_MS
        if kind == "cpu":  # Filling thousands of cores with short guests takes hours to simulate.
            running = wanted / fmean(sizes[task.spec] for task in models)
            shortest_ms = max(shortest_ms, round(running * snapshot.duration_ms / _MAX_CPU_GUESTS))
        samples = [(task.spec, min(max(task.work_ms, shortest_ms), longest_ms)) for task in models]
        per_ms = wanted / fmean(sizes[spec] * work_ms for spec, work_ms in samples)
        at_ms = round(rng.expovariate(per_ms))
        while at_ms < snapshot.duration_ms:
            spec, ms = rng.choice(samples)
            name, spec = f"guest-{len(tasks)}", len(snapshot.specs) + spec
            tasks.append(
                Arrival(name=name, project="guests", spec=spec, submit_ms=at_ms, work_ms=ms)
            )
            at_ms += round(rng.expovariate(per_ms))
    return changed(snapshot, specs=tuple(specs), arrivals=tuple(tasks))
