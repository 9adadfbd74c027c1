"""Reading CPU and memory limits from cgroup v1 and v2."""

from collections.abc import Callable
from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st

from edge_agent.fingerprint.limits import cpu_quota_millicores, memory_limit_bytes
from edge_agent.fingerprint.sysfs import id_list

FakeRoot = Callable[[dict[str, str]], Path]

MOUNTS_V1 = (
    "30 24 0:26 / /sys/fs/cgroup/cpu,cpuacct rw shared:9 - cgroup cgroup rw,cpu,cpuacct\n"
    "31 24 0:27 / /sys/fs/cgroup/memory rw shared:10 - cgroup cgroup rw,memory\n"
)
GROUPS_V1 = "4:cpu,cpuacct:/jobs/one\n3:memory:/jobs/one\n0::/\n"
CPU_V1 = "sys/fs/cgroup/cpu,cpuacct"
MEMORY_V1 = "sys/fs/cgroup/memory"


def v2(files: dict[str, str], group: str = "/jobs/one", mounted: str = "/") -> dict[str, str]:
    return {
        "proc/self/cgroup": f"0::{group}\n",
        "proc/self/mountinfo": f"29 24 0:25 {mounted} /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n",
        "sys/fs/cgroup/cgroup.controllers": "cpu memory pids\n",
    } | {f"sys/fs/cgroup/{name}": content for name, content in files.items()}


def test_v2_limits_are_read_from_own_cgroup(fake_root: FakeRoot) -> None:
    root = fake_root(
        v2({"jobs/one/cpu.max": "150000 100000\n", "jobs/one/memory.max": "1048576\n"})
    )
    assert cpu_quota_millicores(root) == 1500
    assert memory_limit_bytes(root) == 1048576


def test_lowest_ancestor_limit_applies(fake_root: FakeRoot) -> None:
    root = fake_root(
        v2(
            {
                "jobs/one/cpu.max": "max 100000\n",
                "jobs/cpu.max": "50000 100000\n",
                "jobs/one/memory.max": "4096\n",
                "jobs/memory.max": "max\n",
            }
        )
    )
    assert cpu_quota_millicores(root) == 500
    assert memory_limit_bytes(root) == 4096


def test_container_limit_is_read_at_mount_point(
    fake_root: FakeRoot,
) -> None:
    seen = v2({"memory.max": "8192\n"}, group="/docker/abc", mounted="/docker/abc")
    assert memory_limit_bytes(fake_root(seen)) == 8192


def test_cgroup_outside_mount_is_read_at_mount_point(fake_root: FakeRoot) -> None:
    assert memory_limit_bytes(fake_root(v2({"memory.max": "16384\n"}, group="/../other"))) == 16384


def test_v1_limits_are_read_per_hierarchy(fake_root: FakeRoot) -> None:
    root = fake_root(
        {
            "proc/self/cgroup": GROUPS_V1,
            "proc/self/mountinfo": MOUNTS_V1,
            f"{CPU_V1}/jobs/one/cpu.cfs_quota_us": "25000\n",
            f"{CPU_V1}/jobs/one/cpu.cfs_period_us": "100000\n",
            f"{MEMORY_V1}/jobs/one/memory.limit_in_bytes": "2097152\n",
        }
    )
    assert cpu_quota_millicores(root) == 250
    assert memory_limit_bytes(root) == 2097152


def test_v1_unlimited_values_mean_no_limit(fake_root: FakeRoot) -> None:
    root = fake_root(
        {
            "proc/self/cgroup": GROUPS_V1,
            "proc/self/mountinfo": MOUNTS_V1,
            f"{CPU_V1}/jobs/one/cpu.cfs_quota_us": "-1\n",
            f"{MEMORY_V1}/jobs/one/memory.limit_in_bytes": "9223372036854771712\n",
        }
    )
    assert cpu_quota_millicores(root) is None
    assert memory_limit_bytes(root) is None


def test_missing_controller_means_no_limit(fake_root: FakeRoot) -> None:
    root = fake_root(v2({}) | {"sys/fs/cgroup/cgroup.controllers": "pids\n"})
    assert cpu_quota_millicores(root) is None
    assert memory_limit_bytes(root) is None


def test_real_process_limits_are_readable() -> None:
    quota, limit = cpu_quota_millicores(Path("/")), memory_limit_bytes(Path("/"))
    assert quota is None or quota > 0
    assert limit is None or limit > 0


@given(st.sets(st.integers(0, 300)))
def test_id_list_round_trips(ids: set[int]) -> None:
    ranges: list[list[int]] = []
    for number in sorted(ids):
        if ranges and ranges[-1][1] == number - 1:
            ranges[-1][1] = number
        else:
            ranges.append([number, number])
    written = ",".join(f"{a}-{b}" if a != b else str(a) for a, b in ranges)
    assert id_list(written + "\n") == tuple(sorted(ids))
