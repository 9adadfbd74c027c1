"""Runs Kubernetes in namespaces of its own: API server, kubelet, containerd, kube-proxy and DNS.

    with Kubernetes(directory) as kubernetes:
        kubernetes.kubectl("get", "nodes")

A veth pair connects the cluster to the test process, which can reach pods and Services by their
addresses. Pods reach nothing outside except the loopback ports that `expose` forwards. Needs root.
Start it on the main thread, because the kernel kills it when the thread that started it exits.
"""

import contextlib
import json
import os
import secrets
import shutil
import subprocess
from pathlib import Path
from typing import Any, Self

import pytest

from tests.support.cgroups import child_cgroups
from tests.support.kubernetes.image import PAUSE_IMAGE, pause_archive
from tests.support.waiting import eventually_sync

PROGRAMS = Path(__file__).parents[3] / ".tools" / "conda" / "bin"
START_S = 300.0
NVIDIA_RUNTIME = "nvidia-container-runtime"
_DIE_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL")
_CONTAINERD = f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "{{directory}}/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.nvidia]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.nvidia.options]
BinaryName = "{{directory}}/{NVIDIA_RUNTIME}"
"""
_VOLUME: dict[str, object] = {"accessModes": ["ReadWriteOnce"]}


def _object(kind: str, metadata: dict[str, str], spec: dict[str, object]) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}


class Kubernetes:
    """One cluster. It uses the addresses 10.N.0.0/16, where N is the first free number from 200."""

    def __init__(self, directory: Path) -> None:
        if os.geteuid() != 0:
            pytest.skip("only root can start a Kubernetes cluster")
        assert (PROGRAMS / "kubelet").exists(), "Kubernetes is not installed: run make test-hosts"
        number = next(n for n in range(200, 250) if not Path(f"/sys/class/net/k8s{n}").exists())
        self.directory = directory
        self.kubeconfig = directory / "kubeconfig"
        self._network, self._link = f"10.{number}", f"k8s{number}"
        self.host_address = f"{self._network}.0.1"
        self._node_address = f"{self._network}.0.2"
        self._env = os.environ | {
            "PATH": f"{PROGRAMS}:/usr/sbin:/usr/bin:/sbin:/bin",
            "KUBECONFIG": str(self.kubeconfig),
            "HOME": str(directory),
        }
        self._processes: list[subprocess.Popen[bytes]] = []
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        try:
            self._write_configuration()
            self._start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes:
            process.kill()
            process.wait()
        subprocess.run(["ip", "link", "delete", self._link], check=False, capture_output=True)
        self._cleanup.close()
        shutil.rmtree(self.directory / "host", ignore_errors=True)

    def service_address(self, number: int) -> str:
        """Return an address that a Service can ask for. `number` is from 2 to 254."""
        return f"{self._network}.2.{number}"

    def kubectl(self, *arguments: str | Path, stdin: str = "") -> str:
        """Run kubectl as the cluster's administrator and return its output."""
        return self._run("kubectl", *arguments, stdin=stdin)

    def helm(self, *arguments: str | Path, stdin: str = "") -> str:
        """Run Helm and return its output."""
        return self._run("helm", *arguments, stdin=stdin)

    def apply(self, *objects: dict[str, Any]) -> None:
        """Create or update objects."""
        items = {"apiVersion": "v1", "kind": "List", "items": objects}
        self.kubectl("apply", "-f", "-", stdin=json.dumps(items))

    def get(self, *arguments: str) -> list[dict[str, Any]]:
        """Return the objects that `kubectl get ARGUMENTS` lists."""
        items: list[dict[str, Any]] = json.loads(self.kubectl("get", *arguments, "-ojson"))["items"]
        return items

    def load_image(self, archive: Path) -> None:
        """Import an image archive into the node's container runtime."""
        self._run(*self._on_node(), "ctr", "-n", "k8s.io", "images", "import", archive)

    def add_volume(self, name: str, path: Path) -> None:
        """Create a PersistentVolume for a directory. The next claim binds it."""
        spec = _VOLUME | {"capacity": {"storage": "1Ti"}, "hostPath": {"path": str(path)}}
        self.apply(_object("PersistentVolume", {"name": name}, spec))

    def add_claim(self, namespace: str, name: str, path: Path) -> None:
        """Create a bound PersistentVolumeClaim for a directory."""
        self.add_volume(name, path)
        spec = _VOLUME | {"volumeName": name, "resources": {"requests": {"storage": "1Gi"}}}
        self.apply(_object("PersistentVolumeClaim", {"name": name, "namespace": namespace}, spec))

    def expose(self, target: str) -> str:
        """Forward to a host:port on this machine's loopback. Return the host:port for pods."""
        port = target.rpartition(":")[2]
        address, config = f"{self.host_address}:{port}", self.directory / f"forward-{port}.cfg"
        timeouts = "".join(f" timeout {side} 1h\n" for side in ("connect", "client", "server"))
        config.write_text(
            f"global\n maxconn 200\nlisten forward\n{timeouts}"
            f" bind {address}\n server target {target}\n"
        )
        self._spawn("haproxy", "-db", "-f", str(config))
        return address

    def _start(self) -> None:
        cgroups = self._cleanup.enter_context(child_cgroups(self._link))
        script = str(Path(__file__).with_name("node.sh"))
        self._spawn(*cgroups.unshare("sh", script, self._network))
        pid = eventually_sync(self._node_pid, what="the cluster's namespaces")
        self._run("ip", "link", "add", self._link, "type", "veth", "peer", "eth0", "netns", pid)
        self._run("ip", "address", "add", f"{self.host_address}/30", "dev", self._link)
        self._run("ip", "link", "set", self._link, "up")
        self._run("ip", "route", "add", f"{self._network}.0.0/16", "via", self._node_address)
        eventually_sync(self._is_ready, START_S, 1.0, what=f"Kubernetes in {self.directory}")
        self.load_image(pause_archive(self.directory))

    def _is_ready(self) -> bool:
        assert self._processes[0].poll() is None, (self.directory / "node.log").read_text()
        with contextlib.suppress(RuntimeError):
            nodes = self.get("nodes")
            has_account = bool(self.get("serviceaccounts"))
            return has_account and bool(nodes) and not nodes[0]["spec"].get("taints")
        return False

    def _node_pid(self) -> str:
        pid = self._processes[0].pid
        return Path(f"/proc/{pid}/task/{pid}/children").read_text().strip()

    def _on_node(self) -> tuple[str, ...]:
        return ("nsenter", "--target", self._node_pid(), "--mount", "--net", "--pid")

    def _spawn(self, *command: str) -> None:
        with (self.directory / "node.log").open("ab") as log:
            self._processes.append(
                subprocess.Popen(
                    [*_DIE_WITH_PARENT, *command],
                    cwd=self.directory,
                    env=self._env,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                )
            )

    def _run(self, *command: str | Path, stdin: str = "") -> str:
        done = subprocess.run(
            command, env=self._env, input=stdin, capture_output=True, text=True, check=False
        )
        if done.returncode:
            raise RuntimeError(f"{' '.join(map(str, command))}: {done.stdout}{done.stderr}")
        return done.stdout

    def _write_configuration(self) -> None:
        token = secrets.token_hex(16)
        server = {
            "server": f"https://{self._node_address}:6443",
            "certificate-authority": str(self.directory / "pki" / "apiserver.crt"),
        }
        kubeconfig = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        addresses = {"type": "host-local", "subnet": f"{self._network}.1.0/24"}
        bridge = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True}
        cni = {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge | {"ipam": addresses}]}
        files = {
            "kubeconfig": json.dumps(kubeconfig),
            "tokens.csv": f"{token},admin,admin,system:masters\n",
            "containerd.toml": _CONTAINERD.format(directory=self.directory),
            "cni/pods.conflist": json.dumps(cni),
            "kubelet.json": json.dumps(self._kubelet_configuration()),
            "Corefile": ". {\n kubernetes cluster.local {\n  kubeconfig kubeconfig test\n }\n}\n",
        }
        for name, text in files.items():
            (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / name).write_text(text)

    def _kubelet_configuration(self) -> dict[str, object]:
        return {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "address": "0.0.0.0",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "cgroupDriver": "cgroupfs",
            "clusterDNS": [self._node_address],
            "clusterDomain": "cluster.local",
            "resolvConf": "",
            "failCgroupV1": False,
            "failSwapOn": False,
            "oomScoreAdj": 0,
            "maxOpenFiles": 20_000,
            "makeIPTablesUtilChains": False,
            "evictionHard": {"memory.available": "1Mi"},
            "imageGCHighThresholdPercent": 100,
        }
