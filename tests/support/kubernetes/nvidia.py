"""Gives the cluster's node GPUs, with stand-ins for NVIDIA's driver, runtime and device plug-in.

The plug-in follows internal/plugin/server.go of NVIDIA/k8s-device-plugin with its defaults: it
answers an allocation only with the UUIDs in NVIDIA_VISIBLE_DEVICES. The runtime adds all else. It
is not the node's default, so a pod needs the runtime class.
"""

import contextlib
import re
import shlex
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

from tests.support.cdi import install_toolkit
from tests.support.fake_nvml import FakeGpu, write_state
from tests.support.kubernetes.cluster import NVIDIA_RUNTIME, Kubernetes
from tests.support.waiting import eventually_sync

RESOURCE = "nvidia.com/gpu"
GPUS = tuple(
    FakeGpu(f"GPU-0000000{n}-0000-0000-0000-000000000000", f"00000000:1{n}:00.0", minor=n)
    for n in range(3)
)
_SOCKET = "nvidia-gpu.sock"


@contextlib.contextmanager
def nvidia_node(kubernetes: Kubernetes) -> Iterator[None]:
    """Offer `GPUS` and the runtime class `nvidia`. A pod can ask for one GPU, or for `all`."""
    _install_runtime(kubernetes)
    sockets = kubernetes.directory / "host/var/lib/kubelet/device-plugins"
    with _device_plugin(sockets):
        eventually_sync(
            lambda: kubernetes.get("nodes")[0]["status"]["allocatable"].get(RESOURCE, "0") != "0",
            60,
            1.0,
            what="the node's GPUs",
        )
        yield


def _install_runtime(kubernetes: Kubernetes) -> None:
    driver = kubernetes.directory / "driver"
    install_toolkit(driver, [gpu.uuid for gpu in GPUS])
    write_state(driver / "all.state", GPUS)
    for gpu in GPUS:
        write_state(driver / f"{gpu.uuid}.state", [gpu])
    command = [sys.executable, "-IS", str(Path(__file__).with_name("nvidia_runtime.py"))]
    program = kubernetes.directory / NVIDIA_RUNTIME
    program.write_text(f'#!/bin/sh\nexec {shlex.join([*command, str(driver)])} "$@"\n')
    program.chmod(0o755)
    kind = {"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass"}
    kubernetes.apply(kind | {"metadata": {"name": "nvidia"}, "handler": "nvidia"})


@contextlib.contextmanager
def _device_plugin(sockets: Path) -> Iterator[None]:
    """Serve the kubelet's device plug-in API (k8s.io/kubelet, deviceplugin/v1beta1/api.proto)."""
    stopping = threading.Event()

    def list_and_watch(_request: bytes, _context: object) -> Iterator[bytes]:
        yield b"".join(_message(_message(gpu.uuid.encode(), b"Healthy")) for gpu in GPUS)
        stopping.wait()

    def allocate(request: bytes, _context: object) -> bytes:
        uuids = b",".join(re.findall(rb"GPU-[\w-]{36}", request))
        return _message(_message(_message(b"NVIDIA_VISIBLE_DEVICES", uuids)))

    methods: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {
        "GetDevicePluginOptions": grpc.unary_unary_rpc_method_handler(lambda *_: b""),
        "ListAndWatch": grpc.unary_stream_rpc_method_handler(list_and_watch),
        "Allocate": grpc.unary_unary_rpc_method_handler(allocate),
    }
    service = grpc.method_handlers_generic_handler("v1beta1.DevicePlugin", methods)
    with ThreadPoolExecutor(4) as threads:
        server = grpc.server(threads, [service])
        server.add_insecure_port(f"unix:{sockets / _SOCKET}")
        server.start()
        try:
            options = [("grpc.default_authority", "localhost")]
            with grpc.insecure_channel(f"unix:{sockets / 'kubelet.sock'}", options) as kubelet:
                request = _message(b"v1beta1", _SOCKET.encode(), RESOURCE.encode())
                register: grpc.UnaryUnaryMultiCallable[bytes, bytes]
                register = kubelet.unary_unary("/v1beta1.Registration/Register")
                register(request, timeout=60)
            yield
        finally:
            stopping.set()
            server.stop(None).wait()


def _message(*fields: bytes) -> bytes:
    """Encode a protobuf message whose fields 1, 2 and so on are short strings or messages."""
    assert all(len(field) < 128 for field in fields), "a length must fit into one byte"
    return b"".join(
        bytes([number << 3 | 2, len(field)]) + field for number, field in enumerate(fields, 1)
    )
