"""The example `llm`, with llama.cpp and the `openai` client. It needs PyPI and the Hub."""

import json
import re
import subprocess
import sys
from typing import Any

import pytest

from tests.support.cluster import RealCluster
from tests.support.examples import EXAMPLES
from tests.support.waiting import eventually_sync
from tools.environment import CONDA_PREFIX

EXAMPLE = EXAMPLES / "llm"
LLAMA = CONDA_PREFIX.resolve()
LONG_S = 600

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(3 * LONG_S),
    pytest.mark.skipif(
        not (LLAMA / "bin/llama-server").exists(), reason="make test-all installs it"
    ),
]


def test_the_openai_client_streams_from_two_regions_through_one_url(campus: RealCluster) -> None:
    campus.open_sandbox([], [str(LLAMA)])
    campus.up()

    def service(*arguments: str) -> str:
        done = campus.cli("service", *arguments, timeout_s=LONG_S)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def deploy(region: str, *changes: str) -> str:
        changes += (
            f"run.env.LLAMA={LLAMA}",
            f"service.replicas.regions=[{{name: {region}, max: 2}}]",
        )
        return service("deploy", str(EXAMPLE / "service.yaml"), *(f"--set={c}" for c in changes))

    def read(*arguments: str) -> Any:
        return json.loads(service(*arguments, "-o", "json"))

    (export,) = re.findall(r"export OPENAI_BASE_URL=.*", deploy("suzhou-edge"))
    key = service("key", "create", "chat", "my-app", "--requests-per-minute", "60").strip()
    small = ("name=small", "run.env.QUANTIZATION=Q5_0", 'service.models=["smollm2:Q5_0"]')
    deploy("suzhou-core", *small, "service.scale_down_after=5s")
    service("key", "share", "chat", "my-app", "--with", "small")
    assert read("key", "list", "small")["keys"][-1]["requests_per_minute"] == 60
    eventually_sync(lambda: "replicas" not in read("show", "small"), 120, 1, what="zero replicas")

    command = [
        "/bin/sh",
        "-c",
        f'{export}; exec "$0" "$1"',
        sys.executable,
        str(EXAMPLE / "chat.py"),
    ]
    output = subprocess.check_output(
        command, env={"INTERTIE_API_KEY": key}, text=True, timeout=LONG_S
    )
    answers = re.findall(r"(smollm2:\w+): .*?Paris.*?\((\d+) \+ (\d+) tokens\)", output, re.DOTALL)
    assert [model for model, *_ in answers] == ["smollm2:Q5_0", "smollm2:Q8_0"], output

    def is_counted() -> bool:
        rows = [row for name in ("small", "chat") for row in read("key", "list", name)["usage"]]
        counted = [(row["key"], row["prompt_tokens"], row["completion_tokens"]) for row in rows]
        return counted == [("my-app", *tokens) for _, *tokens in answers]

    eventually_sync(is_counted, every_s=1, what="the tokens that the client saw")
    assert (
        "still valid for small" in campus.cli("service", "key", "revoke", "chat", "my-app").stderr
    )
    rival = campus.cli("service", "deploy", EXAMPLE / "service.yaml", "--set", "name=rival")
    assert "chat already serves smollm2:Q8_0" in rival.stderr
    assert "my-app" in service("key", "list", "small")
