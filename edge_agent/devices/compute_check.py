"""Compute on each visible accelerator, move data between them, and verify the results on the host.

`python compute_check.py VENDOR COUNT` prints one JSON object per line, with these keys:

- `check`: `compute`, `peer` (copies between GPUs), `torch` (PyTorch on NVIDIA) or `all-reduce`.
  `library` appears only if libcuda is missing.
- `devices`: Positions among the visible devices, from 0.
- `status`: `passed`, `failed`, or `skipped` if the node has no means for the check.
- `detail`: The versions, or else the cause and the remedy.

The exit status is 1 if a check failed. NVIDIA needs only its driver, and other vendors need
PyTorch. VENDOR `cpu` tests the PyTorch checks themselves. A third argument `quick` runs only
`compute`, as the agent does. With `image`, that check has the name `image`, and runs in this
process. It fails if a fourth argument is `host-driver`, and CUDA loads the image's own driver.

This file runs in a task's sandbox, so it imports nothing from Intertie. Except for `image`, vendor
code runs in child processes, so that a crash or a hang also gives a result.
"""

import ctypes
import importlib
import importlib.util
import json
import os
import random
import subprocess
import sys
import tempfile
from array import array
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import suppress
from ctypes import byref, c_char_p, c_int, c_size_t, c_uint64, c_void_p
from itertools import islice
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypedDict

TIMEOUT_S = 300
"""The limit for one child process."""
QUICK_TIMEOUT_S = 90
COMPATIBILITY_DIRECTORY = "/usr/local/cuda/compat"


class CheckResult(TypedDict):
    """One line of the output."""

    check: str
    devices: list[int]
    status: Literal["passed", "failed", "skipped"]
    detail: str


class CheckError(Exception):
    """A check failed. The message has the cause and the remedy."""


def _result(
    check: str, devices: Sequence[int], status: Literal["passed", "failed", "skipped"], detail: str
) -> CheckResult:
    return CheckResult(check=check, devices=list(devices), status=status, detail=detail)


def _require_count(runtime: str, visible: int, count: int) -> None:
    if visible != count:
        raise CheckError(
            f"{runtime} sees {visible} devices instead of {count}: "
            "check the task's device files and visibility variables"
        )


_WRONG_RESULT = "the device returned a wrong result: run the vendor's diagnostics before you use it"

# The CUDA Driver API. Source: cuda.h, and the PTX ISA manual.

_THREADS = 256
_BLOCKS = 1_024
_BUFFER_BYTES = 4 * _THREADS * _BLOCKS
# The driver compiles this for any GPU since Maxwell.
PTX = b"""
.version 6.0
.target sm_50
.address_size 64

// words[i] = words[i] * words[i] + i, modulo 2^32
.visible .entry square(.param .u64 words)
{
    .reg .u32 %block, %size, %thread, %i, %word;
    .reg .u64 %address, %offset;

    mov.u32 %block, %ctaid.x;
    mov.u32 %size, %ntid.x;
    mov.u32 %thread, %tid.x;
    mad.lo.u32 %i, %block, %size, %thread;
    mul.wide.u32 %offset, %i, 4;
    ld.param.u64 %address, [words];
    cvta.to.global.u64 %address, %address;
    add.u64 %address, %address, %offset;
    ld.global.u32 %word, [%address];
    mad.lo.u32 %word, %word, %word, %i;
    st.global.u32 [%address], %word;
    ret;
}
"""
_TOO_MANY_PEERS = 711
_WITHOUT_COMPATIBILITY = (
    "this GPU cannot use an image's forward compatibility libraries, so run `nvidia-ctk cdi "
    "generate --disable-hook enable-cuda-compat --output=/etc/cdi/nvidia.yaml`"
)
_CUDA_REMEDIES = {
    2: "stop the other programs that use the GPU",
    46: "stop the other programs that use the GPU, or run `nvidia-smi -c DEFAULT`",
    100: "check that the task's user can open /dev/nvidiactl and /dev/nvidiaN",
    221: "install the driver's libnvidia-ptxjitcompiler",
    802: "start nvidia-fabricmanager, in the same version as the driver",
    803: "reload the driver or reboot, because its library and kernel module differ in version",
    804: _WITHOUT_COMPATIBILITY,
    999: "run `nvidia-modprobe -u -c 0` as root, and look for XIDs in `dmesg`",
}
"""By CUresult."""


class _Cuda:
    """Calls libcuda. Every method raises CheckError if a call fails."""

    def __init__(self, library: ctypes.CDLL) -> None:
        self._library = library
        self._contexts: dict[int, c_void_p] = {}
        self._buffers: dict[int, c_uint64] = {}
        self._call("cuInit", 0)

    def count(self) -> int:
        return self._get_int("cuDeviceGetCount")

    def compute(self, position: int) -> str:
        """Run the kernel on a GPU, and return its name and the driver's CUDA version."""
        device = self._get_int("cuDeviceGet", position)
        context = self._contexts[position] = c_void_p()
        self._call("cuDevicePrimaryCtxRetain", byref(context), device)
        self._call("cuCtxSetCurrent", context)
        buffer = self._buffers[position] = c_uint64()
        self._call("cuMemAlloc_v2", byref(buffer), c_size_t(_BUFFER_BYTES))
        module = c_void_p()
        self._call("cuModuleLoadData", byref(module), PTX)
        kernel = c_void_p()
        self._call("cuModuleGetFunction", byref(kernel), module, b"square")

        words = array("I", self._upload(position, seed=f"compute {position}"))
        parameters = (c_void_p * 1)(ctypes.addressof(buffer))
        grid = (_BLOCKS, 1, 1)
        block = (_THREADS, 1, 1)
        self._call("cuLaunchKernel", kernel, *grid, *block, 0, None, parameters, None)
        self._call("cuCtxSynchronize")
        expected = array("I", ((word * word + i) % 2**32 for i, word in enumerate(words)))
        if self._download(position) != expected.tobytes():
            raise CheckError(_WRONG_RESULT)

        name = ctypes.create_string_buffer(256)
        self._call("cuDeviceGetName", name, len(name), device)
        version = self._get_int("cuDriverGetVersion")  # 12040 means 12.4
        return f"{name.value.decode()}, CUDA {version // 1000}.{version % 1000 // 10}"

    def copy(self, source: int, target: int) -> bool:
        """Copy between two GPUs that have computed. Return whether they have direct access."""
        data = self._upload(source, seed=f"copy {source} {target}")
        devices = [self._get_int("cuDeviceGet", position) for position in (source, target)]
        is_direct = bool(self._get_int("cuDeviceCanAccessPeer", *devices))
        if is_direct:
            peer = self._contexts[target]
            status = self._call("cuCtxEnablePeerAccess", peer, 0, allowed=_TOO_MANY_PEERS)
            is_direct = status == 0
        destination = (self._buffers[target], self._contexts[target])
        origin = (self._buffers[source], self._contexts[source])
        self._call("cuMemcpyPeer", *destination, *origin, c_size_t(_BUFFER_BYTES))
        self._call("cuCtxSynchronize")
        if self._download(target) != data:
            raise CheckError(
                f"the copy to GPU {target} has wrong data: "
                "check the IOMMU and PCIe ACS settings, as NCCL's troubleshooting guide describes"
            )
        return is_direct

    def _upload(self, position: int, seed: str) -> bytes:
        """Fill a GPU's buffer. Each seed gives other data, so old content cannot pass a check."""
        data = random.Random(seed).randbytes(_BUFFER_BYTES)
        self._call("cuCtxSetCurrent", self._contexts[position])
        self._call("cuMemcpyHtoD_v2", self._buffers[position], data, c_size_t(len(data)))
        return data

    def _download(self, position: int) -> bytes:
        data = ctypes.create_string_buffer(_BUFFER_BYTES)
        self._call("cuCtxSetCurrent", self._contexts[position])
        self._call("cuMemcpyDtoH_v2", data, self._buffers[position], c_size_t(len(data)))
        return data.raw

    def _get_int(self, function: str, *arguments: int) -> int:
        value = c_int()
        self._call(function, byref(value), *arguments)
        return value.value

    def _call(self, function: str, *arguments: object, allowed: int = 0) -> int:
        status: int = getattr(self._library, function)(*arguments)
        if status in (0, allowed):
            return status
        name = c_char_p()
        self._library.cuGetErrorName(status, byref(name))
        remedy = _CUDA_REMEDIES.get(status, "check `nvidia-smi`, and look for XIDs in `dmesg`")
        cause = f"{function} returned {(name.value or b'error').decode()} ({status})"
        raise CheckError(f"{cause}: {remedy}")


def _check_cuda(count: int) -> Iterator[CheckResult]:
    try:
        cuda = _Cuda(ctypes.CDLL("libcuda.so.1"))
    except OSError as error:
        remedy = (
            "install the NVIDIA driver's CUDA library, or start a container with "
            "NVIDIA_DRIVER_CAPABILITIES=compute,utility"
        )
        yield _result("library", range(count), "failed", f"{error}: {remedy}")
        return
    _require_count("CUDA", cuda.count(), count)
    working = []
    for position in range(count):
        try:
            yield _result("compute", [position], "passed", cuda.compute(position))
            working.append(position)
        except CheckError as error:
            yield _result("compute", [position], "failed", str(error))
    if len(working) < 2:
        if count > 1:
            yield _result("peer", range(count), "skipped", "fewer than two GPUs can compute")
        return
    for source in working:
        targets = [target for target in working if target != source]
        try:
            direct = sum(cuda.copy(source, target) for target in targets)
        except CheckError as error:
            yield _result("peer", [source, *targets], "failed", f"from GPU {source}: {error}")
        else:
            paths = f"{direct} direct, {len(targets) - direct} through host memory"
            yield _result("peer", [source, *targets], "passed", f"from GPU {source}: {paths}")


def _check_image(count: int, *, needs_host_driver: bool) -> CheckResult:
    try:
        library = ctypes.CDLL("libcuda.so.1")
        is_images = COMPATIBILITY_DIRECTORY in Path("/proc/self/maps").read_text(encoding="utf-8")
        if is_images and needs_host_driver:
            raise CheckError(f"a CDI hook selects the image's libcuda: {_WITHOUT_COMPATIBILITY}")
        cuda = _Cuda(library)
        _require_count("CUDA", cuda.count(), count)
        for position in range(count):
            cuda.compute(position)
    except OSError as error:
        remedy = "check the container toolkit, and generate its CDI file again"
        return _result("image", range(count), "failed", f"{error}: {remedy}")
    except CheckError as error:
        return _result("image", range(count), "failed", str(error))
    driver = "the image's forward compatibility library" if is_images else "the host's library"
    return _result("image", range(count), "passed", f"with {driver}")


# PyTorch.


class _TorchBackend(NamedTuple):
    """How PyTorch uses one vendor's devices.

    Attributes:
        device_type: As in `torch.device`. It is also the name of the module in `torch`.
        collectives: The backend of `torch.distributed`.
        package: What to import besides `torch`.
        build: The attribute of `torch.version` that only a build for this vendor sets.
    """

    device_type: str
    collectives: str
    package: str = "torch"
    build: str = "__version__"


_TORCH_BACKENDS = {
    "nvidia": _TorchBackend("cuda", "nccl", build="cuda"),
    "amd": _TorchBackend("cuda", "nccl", build="hip"),
    "huawei": _TorchBackend("npu", "hccl", package="torch_npu"),
    "cambricon": _TorchBackend("mlu", "cncl", package="torch_mlu"),
    "cpu": _TorchBackend("cpu", "gloo"),
}
_MATRIX_SIZE = 256


def _import_torch(backend: _TorchBackend) -> Any:  # noqa: ANN401 - PyTorch is optional
    """Return PyTorch, or None if it is not installed for the vendor."""
    if not all(importlib.util.find_spec(name) for name in ("torch", backend.package)):
        return None
    torch = importlib.import_module("torch")
    importlib.import_module(backend.package)
    return torch if getattr(torch.version, backend.build, None) else None


def _select_device(torch: Any, backend: _TorchBackend, position: int) -> str:  # noqa: ANN401 - as above
    getattr(torch, backend.device_type).set_device(position)
    return f"{backend.device_type}:{position}"


def _torch_check_name(vendor: str) -> str:
    return "torch" if vendor == "nvidia" else "compute"


def _check_torch(vendor: str, count: int) -> Iterator[CheckResult]:
    check = _torch_check_name(vendor)
    backend = _TORCH_BACKENDS[vendor]
    torch = _import_torch(backend)
    if torch is None:
        remedy = f"install {backend.package} for {vendor} devices into {sys.prefix}"
        yield _result(check, range(count), "skipped", f"PyTorch is not available: {remedy}")
        return
    if vendor != "cpu":
        _require_count("PyTorch", getattr(torch, backend.device_type).device_count(), count)
    # Every device multiplies float16, which is exact for these sums of small integers.
    left, right = torch.randint(0, 3, (2, _MATRIX_SIZE, _MATRIX_SIZE))
    expected = left @ right
    versions = f"PyTorch {torch.__version__}"
    if backend.package != "torch":
        version = getattr(sys.modules[backend.package], "__version__", "of unknown version")
        versions += f", {backend.package} {version}"
    for position in range(count):
        try:
            device = _select_device(torch, backend, position)
            product = (left.half().to(device) @ right.half().to(device)).cpu()
            if not torch.equal(product.float(), expected.float()):
                raise CheckError(_WRONG_RESULT)
        except (CheckError, RuntimeError) as error:
            yield _result(check, [position], "failed", f"{versions}: {error}")
        else:
            yield _result(check, [position], "passed", versions)


def _all_reduce(vendor: str, count: int, rank: int, directory: str) -> None:
    """Run one rank. The ranks meet through a file in `directory`."""
    backend = _TORCH_BACKENDS[vendor]
    torch = _import_torch(backend)
    device = _select_device(torch, backend, rank)
    torch.distributed.init_process_group(
        backend.collectives, init_method=f"file://{directory}/store", rank=rank, world_size=count
    )
    pattern = (torch.arange(1 << 20) % 251).float()
    values = (pattern * (rank + 1)).to(device)
    torch.distributed.all_reduce(values)
    if not torch.equal(values.cpu(), pattern * sum(range(1, count + 1))):
        raise CheckError(f"rank {rank} received a wrong sum: check the links between the devices")
    torch.distributed.destroy_process_group()


# Child processes.


def _child_main(vendor: str, count: int, stage: str, *arguments: str) -> None:
    # Vendor libraries print to the standard output, which would corrupt the results.
    output = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    try:
        if stage == "all-reduce":
            _all_reduce(vendor, count, int(arguments[0]), arguments[1])
            return
        if stage == "image":
            result = _check_image(count, needs_host_driver="host-driver" in arguments)
            print(json.dumps(result), file=output, flush=True)
            return
        results = _check_cuda(count) if stage == "cuda" else _check_torch(vendor, count)
        for result in islice(results, count if "quick" in arguments else None):
            print(json.dumps(result), file=output, flush=True)
    except CheckError as error:
        sys.exit(str(error))


class _Child:
    """Runs a part of the check in a subprocess with a timeout, because a driver can hang."""

    def __init__(self, vendor: str, count: int, *arguments: str) -> None:
        self._timeout_s = QUICK_TIMEOUT_S if "quick" in arguments else TIMEOUT_S
        # Without -P, the `nvidia` directory beside this file would hide PyTorch's CUDA packages.
        command = [sys.executable, "-P", __file__, vendor, str(count), *arguments]
        self.process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, errors="replace"
        )

    def finish(self) -> tuple[list[CheckResult], str]:
        """Wait, and return the results, and why the process failed or else ""."""
        try:
            output, errors = self.process.communicate(timeout=self._timeout_s)
        except subprocess.TimeoutExpired as timeout:
            self.process.kill()
            # A process that hangs in the driver cannot be killed, so do not wait for ever.
            with suppress(subprocess.TimeoutExpired):
                self.process.communicate(timeout=5)
            output = (timeout.stdout or b"").decode(errors="replace")
            failure = f"no result after {self._timeout_s}s: look for driver errors in `dmesg`"
        else:
            failure = _describe_exit(self.process.returncode, errors)
        return [json.loads(line) for line in output.splitlines()], failure


def _describe_exit(status: int, errors: str) -> str:
    if status == 0:
        return ""
    last_lines = " ".join(errors.strip().splitlines()[-5:])[-1_000:]
    if status < 0:
        remedy = "check the memory limit and `dmesg`"
        return f"ended by signal {-status}: {remedy}. {last_lines}".strip()
    return last_lines or f"exited with status {status}"


def _run_stage(check: str, vendor: str, count: int, *arguments: str) -> list[CheckResult]:
    results, failure = _Child(vendor, count, *arguments).finish()
    if failure:
        results.append(_result(check, range(count), "failed", failure))
    return results


def _run_all_reduce(vendor: str, count: int) -> CheckResult:
    name = _TORCH_BACKENDS[vendor].collectives
    with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(count) as threads:
        ranks = [_Child(vendor, count, "all-reduce", str(rank), directory) for rank in range(count)]
        for finished in as_completed(threads.submit(rank.finish) for rank in ranks):
            _, failure = finished.result()
            if failure:
                for rank in ranks:  # The others would wait for this one.
                    rank.process.kill()
                return _result("all-reduce", range(count), "failed", f"{name}: {failure}")
    return _result("all-reduce", range(count), "passed", name)


def run_checks(vendor: str, count: int, *, is_quick: bool = False) -> Iterator[CheckResult]:
    """Run all checks for `count` visible devices of a vendor, as `Device.vendor` names it."""
    if vendor not in _TORCH_BACKENDS:
        detail = f"there is no computation for {vendor} devices: submit a task of your own"
        if vendor == "simulated":
            detail = "simulated devices cannot compute: run this on a node with real ones"
        yield _result("compute", range(count), "skipped", detail)
        return
    if is_quick:
        stage = "cuda" if vendor == "nvidia" else "torch"
        yield from _run_stage("compute", vendor, count, stage, "quick")
        return
    if vendor == "nvidia":
        yield from _run_stage("compute", vendor, count, "cuda")
    check = _torch_check_name(vendor)
    results = _run_stage(check, vendor, count, "torch")
    yield from results
    if count < 2:
        return
    if all(result["status"] == "passed" for result in results):
        yield _run_all_reduce(vendor, count)
    else:
        yield _result("all-reduce", range(count), "skipped", f"the {check} check must pass first")


def main(arguments: Sequence[str]) -> int:
    """Print the results, and return the exit status. A stage as third argument means a child."""
    if len(arguments) < 2 or not arguments[1].isdecimal() or int(arguments[1]) < 1:
        print("usage: compute_check.py VENDOR COUNT", file=sys.stderr)
        return 2
    vendor = arguments[0]
    count = int(arguments[1])
    is_quick = list(arguments[2:]) == ["quick"]
    if arguments[2:] and not is_quick:
        _child_main(vendor, count, *arguments[2:])
        return 0
    has_failed = False
    for result in run_checks(vendor, count, is_quick=is_quick):
        print(json.dumps(result), flush=True)
        has_failed |= result["status"] == "failed"
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
