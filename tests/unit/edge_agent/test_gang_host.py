"""What a run gets of the host's InfiniBand and NCCL settings, and its limit on threads."""

from pathlib import Path

import pytest

from edge_agent.drivers import nccl
from edge_agent.drivers.device_access import has_infiniband
from edge_agent.drivers.translate import end_evidence
from edge_agent.supervisor.report import BY_SELF, Ended
from intertie.errors import CallerError
from intertie.model.spec import RunSpec
from serverlib.model.evidence import Evidence
from serverlib.rules.failure.diagnosis import Observations, diagnose


@pytest.mark.parametrize(
    ("layer", "state", "found"),
    [
        ("InfiniBand", "4: ACTIVE", True),
        ("InfiniBand", "1: DOWN", False),
        ("Ethernet", "4: ACTIVE", False),
    ],
)
def test_only_an_active_infiniband_port_counts(
    tmp_path: Path, layer: str, state: str, found: bool
) -> None:
    port = tmp_path / "sys/class/infiniband/mlx5_0/ports/1"
    port.mkdir(parents=True)
    (port / "link_layer").write_text(f"{layer}\n")
    (port / "state").write_text(f"{state}\n")
    assert has_infiniband(tmp_path) is found


def test_files_that_nccl_reads_are_mounted(tmp_path: Path) -> None:
    for name in ("real.xml", "graph.xml", "log"):
        (tmp_path / name).touch()
    (tmp_path / "topo.xml").symlink_to("real.xml")
    conf = tmp_path / "nccl.conf"
    kept = f"NCCL_TOPO_FILE={tmp_path}/topo.xml\nNCCL_DEBUG_FILE={tmp_path}/log\n"
    conf.write_text(f"NCCL_SOCKET_IFNAME=ib0\n{kept}NCCL_NET=IB")
    assert nccl.settings([str(conf)], on_host_network=True) == {str(conf): conf.read_text()}
    files = nccl.settings([str(conf)], on_host_network=False)
    assert files == {str(conf): kept}
    env = {"NCCL_GRAPH_FILE": f"{tmp_path}/graph.xml", "NCCL_CONF_FILE": f"{tmp_path}/missing"}
    mounts = nccl.mounts(files, env, has_image=True)
    names = {Path(each.target).name: Path(each.source).name for each in mounts}
    assert names == {"graph.xml": "graph.xml", "topo.xml": "real.xml"}


def test_private_files_stay_on_the_host(tmp_path: Path) -> None:
    private = tmp_path / "key"
    private.write_text("secret")
    private.chmod(0o600)
    (tmp_path / "topo.xml").symlink_to(private)
    assert not nccl.settings([str(private)], on_host_network=True)
    assert not nccl.mounts({}, {"NCCL_TOPO_FILE": f"{tmp_path}/topo.xml"}, has_image=True)


def test_failure_names_the_thread_limit() -> None:
    evidence = end_evidence(Ended(by=BY_SELF, boot_ns=0, code=1, reached_pids=4096))
    found = diagnose(Observations(exit_code=1, evidence=evidence))
    assert "limit of 4096 processes and threads" in found.summary
    assert "resources.cpu" in found.action


def test_a_gang_with_rdma_never_uses_tcp_in_silence(tmp_path: Path) -> None:
    run = RunSpec(image="slim")
    root = (str(tmp_path),)
    with pytest.raises(CallerError, match=r"gang\.rdma.*the image lacks libibverbs"):
        nccl.require_rdma(run, root, {})
    assert nccl.require_rdma(run, root, {"NCCL_NET": "Libfabric"}) == {}
    assert nccl.require_rdma(RunSpec(setup="make"), root, {}) == {"NCCL_NET": "IB"}
    (tmp_path / "usr/lib64").mkdir(parents=True)
    (tmp_path / "usr/lib64/libibverbs.so.1").touch()
    assert nccl.require_rdma(run, root, {}) == {"NCCL_NET": "IB"}
    assert nccl.require_rdma(run, ("/",), {"LD_LIBRARY_PATH": f"{tmp_path}/usr/lib64"}).keys() <= {
        "NCCL_NET"
    }
    (tmp_path / "etc/libibverbs.d").mkdir(parents=True)
    assert nccl.require_rdma(run, root, {}) == {}


@pytest.mark.parametrize("in_gang", [False, True])
def test_the_full_disk_of_a_rank_names_the_recipe(in_gang: bool) -> None:
    seen = Observations(exit_code=1, in_gang=in_gang, evidence={Evidence.DISK: "kernel"})
    assert ("large-models.md" in diagnose(seen).summary) is in_gang
