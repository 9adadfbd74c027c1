"""Functions with real software: a real model, Ray, Jupyter and PyTorch. They need PyPI."""

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import uv

from devcluster.plan import ClusterPlan
from intertie.formats.specfile import load_spec
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from tests.support.cluster import RealCluster, User, make_cluster
from tests.support.examples import EXAMPLES
from tests.support.functions import start_script
from tests.support.waiting import eventually

LONG_S = 900
REGIONS = {"suzhou-edge", "suzhou-core"}

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(2 * LONG_S)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    prices = {"device_hour": "1", "core_hour": "4", "gib_hour": "1"}
    common = {"jurisdiction": "CN", "coordinates": [31, 120], "prices": prices}
    regions = [{"id": "suzhou-edge", "agents": 1}, {"id": "suzhou-core", "agents": 2}]
    plan = {"federation": "suzhou-core", "region": [each | common for each in regions]}
    cluster = make_cluster()
    cluster.changes.clear()
    find = [uv.find_uv_bin(), "python", "find", "--system", "--no-project", "3.14"]
    found = subprocess.run(find, capture_output=True, text=True, check=False)
    if found.returncode == 0:  # Ray and ONNX Runtime need it. Otherwise the nodes download it.
        cluster.task_path.append(str(Path(found.stdout.strip()).resolve().parent))
    try:
        cluster.up(plan=ClusterPlan.model_validate(plan))
        yield cluster
    finally:
        cluster.end()


async def test_embeddings_from_two_regions_are_on_a_verified_bill(
    cluster: RealCluster, tmp_path: Path
) -> None:
    loaded: set[str] = set()
    script = EXAMPLES / "embeddings" / "embed.py"
    packages = (f"--with={EXAMPLES.parent / 'client'}", "--with=numpy")
    python = (uv.find_uv_bin(), "run", "--no-project", "--python=3.14", *packages, "python")
    with start_script(cluster, script, "-", "Which pet chases mice?", python=python) as process:

        def feed() -> None:
            """Supply sentences until workers in both regions have made calls."""
            assert process.stdin is not None
            with suppress(BrokenPipeError), process.stdin as stdin:
                print("The cat caught a rodent in the barn.", file=stdin)
                while loaded != REGIONS:
                    print("Interest rates rose again last quarter.", file=stdin)

        assert process.stdout is not None
        assert process.stderr is not None
        feeding = asyncio.create_task(asyncio.to_thread(feed))
        errors = asyncio.create_task(asyncio.to_thread(process.stderr.read))
        try:
            async with Client.from_context("dev", config=cluster.layout.context_file) as client:
                while (line := await asyncio.to_thread(process.stdout.readline))[:6] == "loaded":
                    loaded.add((await client.get_task(line.split()[-1])).region)
            assert await asyncio.to_thread(process.wait, 60) == 0, await errors
        finally:
            process.kill()
            await asyncio.gather(feeding, errors)
    assert line.endswith("The cat caught a rodent in the barn.\n")

    def is_billed() -> bool:
        command = ("--context", "dev-billing", "bill", "statement", "--payer", "demo")
        statement = cluster.cli(*command).stdout
        assert all(region in statement for region in REGIONS), statement
        return "cpu.held_core_ms" in statement

    await eventually(is_billed, 120, 1)
    pulled = tmp_path / "pulled"
    assert (
        cluster.cli("--context", "dev-billing", "bill", "metering", "pull", pulled).returncode == 0
    )
    verified = cluster.cli("bill", "verify", "--trust", pulled / "trust.policy", pulled)
    assert "all logs are valid" in verified.stdout, verified


async def test_ray_runs_on_a_gang(cluster: RealCluster) -> None:
    directory = EXAMPLES / "ray-cluster"
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        user = User(client)
        token = {"RAY_AUTH_TOKEN": "0123456789abcdef" * 4}
        spec = await client.attach_secrets(load_spec(directory / "task.yaml"), token)
        task = await user.create(spec, base=directory)
        ended = await user.wait(task, LONG_S)
        assert ended.state is TaskState.SUCCEEDED, (ended.message, await user.logs(task, "stderr"))
        assert b"pi is about 3.14; computed on ranks [0, 1]" in await user.logs(task)


NOTEBOOK_DRIVER = """
import json, sys
from jupyter_client.manager import start_new_kernel

manager, kernel = start_new_kernel(startup_timeout=300)
try:
    for cell in json.loads(sys.argv[1]):
        shown = []
        kernel.execute_interactive(cell, timeout=300, output_hook=shown.append)
        print(json.dumps([message["content"] for message in shown], default=str))
finally:
    manager.shutdown_kernel()
"""
CELLS = [
    "import dataclasses, intertie\n@dataclasses.dataclass\nclass Row:\n    n: int\nFACTOR = 2",
    "@intertie.function\ndef f(x):\n    print('seen', x)\n    return Row(FACTOR // x)\nf.remote(1)",
    "FACTOR = 30\nisinstance(row := await f.remote_async(3), Row), row",
    "f.remote(0)",
]


def test_a_jupyter_notebook(cluster: RealCluster, tmp_path: Path) -> None:
    install = [uv.find_uv_bin(), "pip", "install", "-q", "--python", sys.executable]
    subprocess.run([*install, "--target", str(tmp_path / "site-packages"), "ipykernel"], check=True)
    env = {"PYTHONPATH": str(tmp_path / "site-packages"), "HOME": str(tmp_path)}
    env["INTERTIE_CONFIG"] = str(cluster.layout.context_file)
    command = [sys.executable, "-c", NOTEBOOK_DRIVER, json.dumps(CELLS)]
    shown = subprocess.check_output(command, env=os.environ | env, cwd=tmp_path, text=True)
    _, first, second, third = shown.splitlines()
    assert all(text in first for text in ("seen 1", "Row(n=2)")), first
    assert all(text in second for text in ("seen 3", "(True, Row(n=10))")), second
    assert '"ename": "ZeroDivisionError"' in third
    assert "return Row(FACTOR // x)" in third


TENSORS = """
import torch
from intertie.functions.codec import decode, encode

grid = torch.arange(6.0).reshape(2, 3)
for sent in (grid.T, grid.bfloat16(), grid.half(), grid > 2, grid[:0], grid[1, 1].long(),
             torch.nn.Parameter(grid), (grid * 1j).conj()):
    got = decode(encode(sent), None)
    assert (got.dtype, got.shape) == (sent.dtype, sent.shape) and torch.equal(got, sent), sent
assert decode(encode(grid.shape), None) == (2, 3)
"""


def test_tensors_keep_their_type_and_shape() -> None:
    if not (python := os.environ.get("INTERTIE_TEST_ML_PYTHON")):
        pytest.skip("INTERTIE_TEST_ML_PYTHON names no interpreter with PyTorch")
    subprocess.run([python, "-c", TENSORS], cwd=EXAMPLES.parent / "client", check=True)
