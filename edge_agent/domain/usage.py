"""Split a run's time into usage samples, aligned to UTC minutes and numbered from 1.

The durations of a run's samples always add up to its run time, even after an agent restart, a step
of the wall clock or an outage of the region.
"""

from collections.abc import Callable

from edge_agent.domain.run import NodeRun
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.billing.metering.intervals import INTERVAL_MS, split_intervals, split_quantity
from serverlib.model.agent_session import StartRun, UsageSample

DeviceMeter = Callable[[StartRun, UsageSample], UsageSample]
"""Adds the energy, utilization and memory of a run's devices to one of its samples."""


def next_cut_ns(run: NodeRun) -> int:
    """Return the boot-clock time at which the current interval ends."""
    assert run.started_ns, f"{run.key} has not started"
    start_ms = run.started_ms + run.sampled_ms
    edge_ms = (start_ms // INTERVAL_MS + 1) * INTERVAL_MS
    return run.started_ns + (edge_ms - run.started_ms) * NS_PER_MS


def cut(
    run: NodeRun, run_ms: int, cpu_ms: int, memory_peak: int, *, final: bool
) -> tuple[NodeRun, tuple[UsageSample, ...]]:
    """Create the samples for the time since the last sample.

    Args:
        run: The run, with the totals of its earlier samples.
        run_ms: Total run time.
        cpu_ms: Total CPU time.
        memory_peak: Peak memory in bytes.
        final: The run has ended. Include the incomplete last interval, even if it is empty.

    Returns:
        The run with updated totals, and the new samples.
    """
    assert run_ms >= 0, f"{run.key} ran {run_ms} ms"
    assert cpu_ms >= 0, f"{run.key} used {cpu_ms} ms"
    start = run.started_ms + run.sampled_ms
    end = max(run.started_ms + run_ms, start)
    if not final:
        end = max(start, end // INTERVAL_MS * INTERVAL_MS)
    pieces = split_intervals(start, end)
    if not pieces:
        return (
            (run, ())
            if not final
            else _build_samples(run, [(start, start)], [0], memory_peak, final)
        )
    new_cpu_ms = max(0, cpu_ms - run.sampled_cpu_ms)
    return _build_samples(run, pieces, split_quantity(new_cpu_ms, pieces), memory_peak, final)


def _build_samples(
    run: NodeRun,
    pieces: list[tuple[int, int]],
    cpu_shares: list[int],
    memory_peak: int,
    final: bool,
) -> tuple[NodeRun, tuple[UsageSample, ...]]:
    samples = tuple(
        UsageSample(
            task=run.key.task,
            token=run.key.token,
            interval=run.intervals + number,
            start_ms=start,
            end_ms=end,
            boot_ms=end - start,
            cpu_used_ms=cpu,
            memory_peak=memory_peak,
            final=final and number == len(pieces),
        )
        for number, ((start, end), cpu) in enumerate(zip(pieces, cpu_shares, strict=True), start=1)
    )
    after = changed(
        run,
        intervals=run.intervals + len(samples),
        sampled_ms=pieces[-1][1] - run.started_ms,
        sampled_cpu_ms=run.sampled_cpu_ms + sum(cpu_shares),
    )
    assert after.sampled_ms >= run.sampled_ms, f"{run.key}: the sampled time decreased"
    total_ms = sum(sample.boot_ms for sample in samples)
    assert total_ms == after.sampled_ms - run.sampled_ms, f"{run.key}: a gap between samples"
    return after, samples
