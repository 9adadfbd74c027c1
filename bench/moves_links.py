"""The part of `bench.moves` in which links are the limit, and not the CPUs.

A pause lasts from SIGTERM until the job has read its save. Its unit T is the time of one save on
the slowest link. The job has default settings, and the destination has nothing of its save.
"""

from bench.harness import Figure, Report
from bench.moves_job import MIB
from tests.support.sites.network import open_bed
from tests.support.sites.slow_links import SlowSites, deploy_slow_sites

SAVE_MIB = 512
SLOW_BYTES_PER_S = 12e6
FAST_BYTES_PER_S = 125e6
CASES = {
    "pause_on_same_node": (SLOW_BYTES_PER_S, {"only": ["eu"]}, 0.25),
    "pause_between_nodes": (SLOW_BYTES_PER_S, {"only": ["us"]}, 1.4),
    "pause_between_regions": (SLOW_BYTES_PER_S, {"prefer": ["eu"]}, 1.5),
    "pause_slow_wan": (FAST_BYTES_PER_S, {"prefer": ["eu"]}, 1.35),
}
"""The rate of the LANs, the job's placement and the target."""


def measure_pause(out: Report, sites: SlowSites, metric: str, mib: int) -> None:
    """Interrupt one job once."""
    lan_bytes_per_s, placement, target = CASES[metric]
    sites.limit(lan_bytes_per_s, SLOW_BYTES_PER_S)
    job = sites.submit(placement, mib)
    before = sum(sites.received_bytes().values())
    if metric == "pause_on_same_node":
        sites.preempt("eu")
        pause_s = job.pause_before(1)
    else:
        with sites.paused(job.node()):
            pause_s = job.pause_before(1)
    sites.limit(FAST_BYTES_PER_S, FAST_BYTES_PER_S)
    job.cancel()
    saves = (sum(sites.received_bytes().values()) - before) / (mib * MIB)
    text = f"{pause_s:.1f} s; {saves:.2f} saves crossed the network; target: at most {target}"
    out.add(Figure(metric, pause_s * SLOW_BYTES_PER_S / (mib * MIB), "T", text))


def measure_links(out: Report, scale: float) -> None:
    """Measure all cases."""
    with open_bed() as bed:
        sites = deploy_slow_sites(bed)
        for metric in CASES:
            measure_pause(out, sites, metric, round(SAVE_MIB * scale))
