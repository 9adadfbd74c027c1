"""Spill-over from edge to centre: `python -m bench.spillover [--trace CSV | --clumps] [-o json]`.

Open-loop arrivals from a trace reach the edge's gateway for 60 s, with a fivefold burst from 8 s to
28 s. A rolling update and a reclaim of the edge follow, and the arrivals continue until both are
over. The campus is also flooded, and the burst is repeated against a service with only the edge.

For the cost of a spill, the burst goes to a full edge, and every fourth request has a twin that
goes straight to the centre. `spill_overhead_` gives quantiles of the difference within a pair.

The trace is compressed to the benchmark's mean rate. A trace with long gaps then has clumps of
thousands of requests per second, more than a small machine can carry. `peak_rate` and
`client_lag_p99_ms` show that, and `--max-rate` stretches the clumps.

`--clumps` uses synthetic clumps as the trace. It first compares the first clump after a start,
after idleness and after a reload with a warm one. `cold_vs_warm_burst` is the worst of the three.

All regions are on one machine, so the figures contain no network distance.
"""

import argparse
import asyncio
import csv
import gzip
import itertools
import math
import random
import re
import ssl
import sys
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import urlsplit

import uvloop

from bench.harness import CLUSTER, Figure, Report, quantile, require
from devcluster.plan import read_plan
from intertie.model.lending import Quantity
from intertie.model.services import ServiceRegion
from intertie.model.spec import (
    Kind,
    Readiness,
    RegionReplicas,
    Replicas,
    Residency,
    Resources,
    RunSpec,
    ServiceSpec,
    TaskSpec,
)
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient
from serverlib.haproxy.process import HAProxy
from tests.support.cluster import make_cluster
from tests.support.waiting import eventually

EDGE, CORE, OFF_CAMPUS = "suzhou-edge", "suzhou-core", "cn-guian"
PLACES = {EDGE: "CN/CN-JS/suzhou-park", CORE: "CN/CN-JS/suzhou-park", OFF_CAMPUS: "CN/CN-GZ"}
RATE, BURST = 20.0, 5.0
"""Requests per second outside the burst, and the factor of the burst."""
BURST_S, DURATION_S = (8.0, 28.0), 60.0
SHORT_MS = 20
"""A handler time with which requests do not queue at the centre."""
CONCURRENCY, CORE_REPLICAS = 12, 5
HANDLER_MS = (300, 250, 200, 150, 100, 50, 20, 10)
QUEUE_MS = 3_000
SETUP_S = 150
CLUMP = 300
"""Requests in one clump, and connections that the client opens in advance."""


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of one request. `status` is 0 if the connection failed."""

    sent_s: float
    ms: float
    status: int
    region: str
    revision: str
    lag_ms: float = 0.0
    """How much later than planned the client sent it."""


class Caller:
    """A minimal HTTP/1.1 client, so that its own work does not distort the latency."""

    def __init__(self, site: ServiceRegion, key: str) -> None:
        self._url, self._key = urlsplit(site.url), key
        self._tls = ssl.create_default_context(cadata=site.trust_pem)
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def connect(self, count: int) -> None:
        """Open connections in advance."""
        for _ in range(count):
            url = self._url
            self._idle.append(await asyncio.open_connection(url.hostname, url.port, ssl=self._tls))

    def close(self) -> None:
        """Close the idle connections."""
        for _, writer in self._idle:
            writer.transport.abort()
        self._idle.clear()

    async def get(self, handler_ms: int, at_s: float = 0.0) -> Answer:
        """Send one request, without a retry."""
        clock = time.perf_counter  # The clock of uvloop counts whole milliseconds.
        path = f"{self._url.path.rstrip('/')}/{handler_ms}"
        started = clock()
        try:
            while not self._idle:
                await self.connect(1)
            reader, writer = self._idle.pop(0)
            started = clock()
            head = f"GET {path} HTTP/1.1\r\nhost: bench\r\nauthorization: Bearer {self._key}"
            writer.write(f"{head}\r\n\r\n".encode())
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = dict(line.split(": ", 1) for line in lines)
            body = await reader.readexactly(int(headers["content-length"]))
        except OSError, asyncio.IncompleteReadError:
            return Answer(at_s, (clock() - started) * 1000, 0, "", "")
        ms = (clock() - started) * 1000
        if headers.get("connection") == "close":
            writer.transport.abort()
        else:
            self._idle.append((reader, writer))
        region = headers.get("intertie-region", "")
        return Answer(at_s, ms, int(first.split()[1]), region, body.decode() if region else "")


def read_gaps(path: Path) -> list[float]:
    """Return the times between the arrivals of a trace, in seconds."""
    try:
        with (gzip.open if path.suffix == ".gz" else open)(
            path, "rt", encoding="utf-8-sig"
        ) as file:
            times = sorted(float(row["t_s"]) for row in csv.DictReader(file))
    except OSError as exc:
        sys.exit(f"--trace: cannot read {path}: {exc}")
    except KeyError, TypeError, ValueError:
        sys.exit(f"--trace: {path} needs a column t_s with a number of seconds in every row")
    if len(set(times)) < 2 or not all(map(math.isfinite, times)):
        sys.exit(f"--trace: {path} needs at least two different, finite values of t_s")
    return [after - before for before, after in itertools.pairwise(times)]


def clumped_gaps(rng: random.Random) -> list[float]:
    """Return synthetic gaps: clumps of 30 to 300 arrivals, which fill about 6% of the time."""
    gaps = []
    for _ in range(40):
        gaps += [rng.expovariate(1) for _ in range(rng.randint(30, CLUMP))]
        gaps.append(rng.uniform(1_000, 4_000))
    return gaps


def arrivals(gaps: Sequence[float], max_rate: float) -> Iterator[float]:
    """Yield the scaled arrivals, delayed so that there are at most `max_rate` per second."""
    return itertools.accumulate(_scaled(gaps), lambda last, at: max(at, last + 1 / max_rate))


def _scaled(gaps: Sequence[float]) -> Iterator[float]:
    """Yield arrival times without end. The gaps keep their pattern and are scaled to the rate."""
    edges = (0.0, *BURST_S)
    phases = itertools.chain(
        itertools.pairwise(edges), ((s, s + 16) for s in itertools.count(edges[-1], 16))
    )
    source = itertools.cycle(gaps)
    for start, end in phases:
        count = round(RATE * (BURST if (start, end) == BURST_S else 1) * (end - start))
        sums = list(itertools.accumulate(itertools.islice(source, count)))
        yield from (start + (end - start) * at / (sums[-1] or 1) for at in sums)


def until(times: Iterable[float], end_s: float) -> list[float]:
    """Return the arrivals before `end_s`."""
    return list(itertools.takewhile(lambda at: at < end_s, times))


def peak(times: Sequence[float], window_ms: int) -> int:
    """Return the most arrivals within one window. `times` is sorted, in seconds."""
    return max(i - bisect_left(times, at - window_ms / 1000) for i, at in enumerate(times))


def handler_time(times: Sequence[float]) -> int:
    """Return the longest handler time with which the centre has room for these sorted arrivals."""
    for ms in HANDLER_MS:
        if peak(times, ms) <= CONCURRENCY * CORE_REPLICAS:
            return ms
    return HANDLER_MS[-1]


async def replay(caller: Caller, times: Iterable[float], ms: int) -> list[Answer]:
    """Send a request at each time, whether or not the earlier ones were answered."""
    loop, requests = asyncio.get_running_loop(), []
    zero = loop.time()

    async def send(at_s: float) -> Answer:
        answer = await caller.get(ms, at_s)
        return replace(answer, lag_ms=(loop.time() - zero - at_s) * 1000 - answer.ms)

    for at_s in times:
        await asyncio.sleep(zero + at_s - loop.time())
        requests.append(asyncio.create_task(send(at_s)))
    return await asyncio.gather(*requests)


def spec_of(name: str, revision: str, replicas: dict[str, int], *, campus: bool) -> TaskSpec:
    """Return a service with this many replicas in each region. Without `campus`, it may leave."""
    program = Path(__file__).with_name("spillover_handler.py").read_text(encoding="utf-8")
    regions = tuple(RegionReplicas(name=region, min=n, max=n) for region, n in replicas.items())
    return TaskSpec(
        name=name,
        kind=Kind.SERVICE,
        run=RunSpec(command=("/usr/bin/python3", "-Sc", program), env={"REVISION": revision}),
        resources=Resources(cpu=250, memory=128 << 20, disk=64 << 20),
        residency=Residency(within=(PLACES[EDGE],) if campus else ()),
        service=ServiceSpec(
            readiness=Readiness(path="/0"),
            replicas=Replicas(regions=regions),
            concurrency=CONCURRENCY,
            queue_timeout=QUEUE_MS,
        ),
    )


@asynccontextmanager
async def deployed(client: Client, spec: TaskSpec) -> AsyncIterator[dict[str, Caller]]:
    """Deploy a service, and return a caller for each of its regions."""
    task = await client.create_task(spec)
    key = await client.create_service_key(spec.name)
    async with asyncio.timeout(SETUP_S):
        service = await client.wait_for_service(spec.name, task.id)
    callers = {site.region: Caller(site, key) for site in service.regions}

    async def is_served_everywhere() -> bool:
        answers = await asyncio.gather(*(callers[EDGE].get(200) for _ in range(CONCURRENCY + 1)))
        return len({answer.region for answer in answers if answer.region}) == min(2, len(callers))

    await eventually(is_served_everywhere, SETUP_S, what="the first spill")
    try:
        yield callers
    finally:
        for caller in callers.values():
            caller.close()
        await client.delete_service(spec.name)


def p99(answers: Iterable[Answer]) -> float:
    """Return the 99th percentile of the latency, or exit if there is no sample."""
    if not (values := [answer.ms for answer in answers]):
        sys.exit("No request spilled, so there is nothing to compare.")
    return quantile(values, 0.99)


def in_burst(answers: Iterable[Answer]) -> list[Answer]:
    """Return the answers to the requests that were sent during the burst."""
    return [answer for answer in answers if BURST_S[0] <= answer.sent_s < BURST_S[1]]


def failures(answers: Iterable[Answer]) -> Counter[int]:
    """Count the failed requests by status."""
    return Counter(answer.status for answer in answers if answer.status != 200)


async def flood(caller: Caller, capacity: int) -> list[Answer]:
    """Send more requests than there is room for. They outlast the queue timeout."""
    return await asyncio.gather(*(caller.get(QUEUE_MS + 1_000) for _ in range(capacity + 24)))


async def handshakes(gateways: Iterable[HAProxy]) -> int:
    """Return the TLS handshakes of the gateways' current workers, including health checks."""
    total = 0
    for gateway in gateways:
        info = await gateway.send((await gateway.workers())[0], "show info")
        total += int(re.findall(r"CumSslConns: (\d+)", info)[0])
    return total


async def measure_cold_bursts(
    config: Path, root: Path, idle_s: float, after_reload_s: float, out: Report
) -> None:
    """Send clumps of 1,000 requests per second. `root` contains the state of the regions."""
    times = [n / 1000 for n in range(CLUMP)]
    spec = spec_of("clumps", "1", {EDGE: 1, CORE: CORE_REPLICAS}, campus=True)
    other = spec_of("other", "1", {EDGE: 1, CORE: 1}, campus=True)

    async def clump(state: str, when: str, repeats: int = 1) -> float:
        before = await handshakes(gateways)
        rounds = [await replay(caller, times, SHORT_MS) for _ in range(repeats)]
        answers = sorted(rounds, key=p99)[repeats // 2]
        count = await handshakes(gateways) - before
        against = (
            f"{when}; handler {SHORT_MS} ms; {count} TLS handshakes at the gateways, "
            f"with health checks; {failures(answers).total()} failed"
        )
        out.add(Figure(f"clump_{state}_p99_ms", p99(answers), "ms", against))
        return p99(answers)

    async def current_workers() -> set[int]:
        return {(await gateway.workers())[0] for gateway in gateways}

    async def has_reloaded() -> bool:
        with suppress(OSError):  # A master does not answer during its reload.
            return workers.isdisjoint(await current_workers())
        return False

    async with Client.from_context(EDGE, config=config) as client:
        await client.create_task(other)
        async with deployed(client, spec) as callers:
            caller = callers[EDGE]
            gateways = [HAProxy(path) for path in root.rglob("proxy/gateway")]
            # The client's own handshakes would otherwise compete with the measured requests.
            await caller.connect(CLUMP)
            cold = [await clump("cold", "after the start")]
            # One slow sample would make every cold clump look good.
            warm = await clump("warm", "the median of nine clumps in a row", repeats=9)
            await asyncio.sleep(idle_s)
            cold.append(await clump("idle", f"after {idle_s:g} s without requests"))

            caller.close()
            workers = await current_workers()
            await client.delete_service(other.name)
            await eventually(has_reloaded, SETUP_S, what="the reload of both gateways")
            reloaded_s = time.perf_counter()
            await caller.connect(CLUMP)
            await asyncio.sleep(reloaded_s + after_reload_s - time.perf_counter())
            delay_s = time.perf_counter() - reloaded_s
            when = f"{delay_s:.1f} s after both gateways reloaded"
            cold.append(await clump("reloaded", when))
    out.add(Figure("cold_vs_warm_burst", max(cold) / warm, "ratio", "target: 2; the worst clump"))


async def measure_overhead(callers: dict[str, Caller], times: Sequence[float], out: Report) -> None:
    """Send the arrivals through the full edge, and some of them also straight to the centre.

    The p99 of two separate samples would mostly show which of them met a queue.
    """
    hold_ms = round(1000 * (times[-1] + 1))
    holding = asyncio.gather(*(callers[EDGE].get(hold_ms) for _ in range(CONCURRENCY)))
    await asyncio.sleep(0.5)
    through, twins = await asyncio.gather(
        replay(callers[EDGE], times, SHORT_MS), replay(callers[CORE], times[::4], SHORT_MS)
    )
    await holding
    both = zip(through[::4], twins, strict=True)
    pairs = [(a, b) for a, b in both if a.region == b.region == CORE]
    added = [spilled.ms - direct.ms for spilled, direct in pairs]
    against = (
        f"target: 5 ms; {len(pairs)} pairs of {len(twins)}; p99 {p99(a for a, _ in pairs):.1f} ms "
        f"spilled, {p99(b for _, b in pairs):.1f} ms direct; handler {SHORT_MS} ms"
    )
    if p99(twins) > 3 * SHORT_MS:
        against += "; NOT VALID: even direct requests were slow, so lower --max-rate"
    elif len(pairs) < len(twins):
        against += "; NOT VALID: some requests failed or did not spill, so lower --max-rate"
    out.add(Figure("spill_overhead_p99_ms", quantile(added, 0.99), "ms", against))
    out.add(Figure("spill_overhead_p50_ms", quantile(added, 0.5), "ms"))


async def measure_overflow(caller: Caller, out: Report) -> None:
    """Send a clump of 1,000 requests per second, for which all regions must queue."""
    times = [n / 1000 for n in range(CLUMP)]
    # This clump exceeds all replicas. The reference is one queue for them, without any overhead.
    slots, handler_ms = CONCURRENCY * (1 + CORE_REPLICAS), 200
    ideal = [handler_ms + n // slots * (handler_ms - slots) for n in range(CLUMP)]
    answers = await replay(caller, times, handler_ms)
    at_edge = sum(answer.region == EDGE for answer in answers)
    against = (
        f"handler {handler_ms} ms; one ideal queue: {quantile(ideal, 0.99):.0f} ms; "
        f"the edge served {at_edge} of {CLUMP}; {failures(answers).total()} failed"
    )
    out.add(Figure("clump_overflow_p99_ms", p99(answers), "ms", against))


async def measure_campus(
    client: Client, pool: PoolClient, gaps: Sequence[float], max_rate: float, out: Report
) -> tuple[int, list[Answer]]:
    """Run the burst, the update and the reclaim. Return the handler time and a flood's answers."""
    sizes = {EDGE: 1, CORE: CORE_REPLICAS}
    times = until(arrivals(gaps, max_rate), DURATION_S)
    burst = [at - BURST_S[0] for at in times if BURST_S[0] <= at < BURST_S[1]]
    ms = handler_time(times)

    async def disturb() -> str:
        await asyncio.sleep(BURST_S[1] + 2)
        task = await client.create_task(spec_of("inspect", "2", sizes, campus=True))
        await client.wait_for_service("inspect", task.id)
        reclaim = await pool.create_reclaim(Quantity(cpu=2_000), "bench", deadline_ms=10_000)

        async def is_empty() -> bool:
            return not [run async for run in pool.list_runs(live_only=True) if run.node]

        await eventually(is_empty, SETUP_S, 0.25, what="the reclaim")
        await asyncio.sleep(2)
        return reclaim.name

    async with deployed(client, spec_of("inspect", "1", sizes, campus=True)) as callers:
        # The client's own handshakes would otherwise compete with the measured requests.
        await callers[EDGE].connect(CLUMP)
        await measure_overflow(callers[EDGE], out)
        full = await flood(callers[EDGE], CONCURRENCY * (1 + CORE_REPLICAS))
        await callers[CORE].connect(CLUMP)
        await measure_overhead(callers, burst, out)
        events = asyncio.create_task(asyncio.wait_for(disturb(), SETUP_S))
        ongoing = itertools.takewhile(
            lambda s: s < DURATION_S or not events.done(), arrivals(gaps, max_rate)
        )
        answers = await replay(callers[EDGE], ongoing, ms)
    await pool.cancel_reclaim(await events)

    assert {answer.revision for answer in answers} >= {"1", "2"}, "both revisions answered"
    assert answers[-1].region != EDGE, "the edge was reclaimed"
    failed = failures(answers)
    against = f"target: 0 of {len(answers)} in burst, update and reclaim"
    against += f"; by status: {dict(failed)}" if failed else ""
    out.add(Figure("failed_requests", failed.total(), "requests", against))
    out.add(Figure("burst_p99_ms", p99(in_burst(answers)), "ms", "edge and centre"))
    rate = peak(times, 100) * 10
    out.add(Figure("peak_rate", rate, "requests/s", "offered in the busiest 100 ms"))
    lag_ms = quantile([answer.lag_ms for answer in in_burst(answers)], 0.99)
    out.add(Figure("client_lag_p99_ms", lag_ms, "ms", "delay of the client; not in the latencies"))
    return ms, answers + full


async def measure(config: Path, gaps: Sequence[float], max_rate: float, out: Report) -> None:
    """Measure the campus, a service that may leave it, and the edge alone."""
    async with (
        Client.from_context(EDGE, config=config) as client,
        PoolClient.from_context(EDGE, config=config) as pool,
    ):
        ms, answers = await measure_campus(client, pool, gaps, max_rate, out)
        unrestricted = spec_of("anywhere", "1", {EDGE: 1, OFF_CAMPUS: 1}, campus=False)
        async with deployed(client, unrestricted) as callers:
            control = await asyncio.gather(
                *(callers[EDGE].get(500) for _ in range(CONCURRENCY * 2))
            )
        left = [sum(a.region == OFF_CAMPUS for a in each) for each in (answers, control)]
        against = (
            f"target: 0; the full campus refused {failures(answers)[503]} with 503; "
            f"without residency, {left[1]} of {len(control)} left"
        )
        out.add(Figure("off_campus_requests", left[0], "requests", against))

        async with deployed(client, spec_of("edge-only", "1", {EDGE: 1}, campus=True)) as callers:
            times = [
                at - BURST_S[0]
                for at in until(arrivals(gaps, max_rate), BURST_S[1])
                if at >= BURST_S[0]
            ]
            await callers[EDGE].connect(CLUMP)
            alone = await replay(callers[EDGE], times, ms)
        against = f"of {len(alone)} in the same burst, after a queue of {QUEUE_MS} ms"
        out.add(Figure("edge_only_failed_requests", failures(alone).total(), "requests", against))
        out.add(Figure("edge_only_burst_p99_ms", p99(alone), "ms", "compare burst_p99_ms"))


def main() -> None:
    """Start three regions, measure, stop them."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    source = parser.add_mutually_exclusive_group()
    source.add_argument(
        "--trace", type=Path, metavar="CSV", help="arrivals in the column t_s (default: Poisson)"
    )
    source.add_argument("--clumps", action="store_true", help="dense clumps with long gaps")
    parser.add_argument(
        "--max-rate", type=float, default=math.inf, help="requests per second at the edge, at most"
    )
    parser.add_argument(
        "--idle", type=float, default=300, metavar="S", help="seconds of idleness for --clumps"
    )
    parser.add_argument(
        "--after-reload",
        type=float,
        default=3,
        metavar="S",
        help="seconds from the reload to its clump; the client always reconnects first",
    )
    options = parser.parse_args()
    if not options.max_rate >= RATE * BURST:
        parser.error(f"--max-rate must be at least {RATE * BURST:g}, the mean rate of the burst")
    require(*CLUSTER, "haproxy")
    rng = random.Random(1)
    gaps = read_gaps(options.trace) if options.trace else [rng.expovariate(1) for _ in range(5000)]
    if options.clumps:
        gaps = clumped_gaps(rng)
    cluster = make_cluster()
    cluster.changes = {}
    plan = cluster.layout.root / "regions.toml"
    plan.write_text(
        f'federation = "{CORE}"\n'
        + "".join(
            f'[[region]]\nid = "{region}"\njurisdiction = "{place}"\nagents = 1\n'
            "coordinates = [31.3, 120.7]\n"
            for region, place in PLACES.items()
        )
        + "".join(
            f'[[rtt]]\nbetween = ["{a}", "{b}"]\nms = {22 if b == OFF_CAMPUS else 1}\n'
            'source = "estimate"\n'
            for a, b in itertools.combinations(PLACES, 2)
        )
    )
    try:
        cluster.up(plan=read_plan(plan))
        out = Report("spillover", options.output == "json")
        layout = cluster.layout
        if options.clumps:
            uvloop.run(
                measure_cold_bursts(
                    layout.context_file, layout.root, options.idle, options.after_reload, out
                )
            )
        uvloop.run(measure(layout.context_file, gaps, options.max_rate, out))
    finally:
        cluster.end()


if __name__ == "__main__":
    main()
