"""Prompt affinity against least connections: `python -m bench.llm [-o json]`.

Two llama.cpp servers with SmolLM2-135M and one core each run behind the real proxies. They start
with empty caches in each trial. Both policies get the same prompts and pauses.

Conversations share a system prompt, and each asks questions about a document of its own. They run
with a cache that holds only a server's slots, as the memory of a full GPU does, and with
llama.cpp's default, which here holds every conversation. Chats of twice the length run with the
small cache. `make test-all` installs the software.
"""

import asyncio
import json
import random
import socket
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import httpx

from bench.harness import Figure, Report, quantile, report, require
from intertie.model.spec import ServiceAffinity
from tests.support.examples import EXAMPLES
from tests.support.serving import campus
from tests.support.waiting import eventually
from tools.environment import CONDA_PREFIX, ML_VENV, TOOLS

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
GGUF = TOOLS / "smollm2.gguf"
SLOTS, CONVERSATIONS, TURNS, DOCUMENT_WORDS = 4, 8, 8, 200
MEAN_PAUSE_S = 1.0
HOT_CALLERS, HOT_REQUESTS = 4, 40
WORDS = ("river", "stone", "market", "winter", "garden", "letter", "bridge", "music", "horse")
POLICIES = (ServiceAffinity.PROMPT, ServiceAffinity.NONE)
Messages = list[dict[str, str]]


class _Reply(NamedTuple):
    text: str
    first_token_ms: float
    prompt_tokens: int
    cached_tokens: int


def prepare_model() -> None:
    """Download and convert the model, unless an earlier run has done so."""
    if not GGUF.exists():
        python = ML_VENV / "bin" / "python"
        files = ["config.json", "tokenizer*.json", "model.safetensors"]
        call = f"huggingface_hub.snapshot_download({MODEL!r}, allow_patterns={files})"
        code = f"import huggingface_hub; print({call})"
        source = subprocess.check_output([python, "-c", code], text=True).strip()
        partial_file = GGUF.with_suffix(".part")
        subprocess.check_call(
            [python, EXAMPLES / "llm/server/convert.py", source, "Q8_0", partial_file]
        )
        partial_file.rename(GGUF)


@asynccontextmanager
async def served(affinity: ServiceAffinity, *options: str) -> AsyncIterator[httpx.AsyncClient]:
    """Start two replicas and a gateway, and yield a client of the project's `/v1`."""
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        site = (await stack.enter_async_context(campus(directory))).edge
        client = site.client()
        await site.load(models=(MODEL,), affinity=affinity)

        async def is_ready(port: int) -> bool:
            try:
                return (await client.get(f"http://127.0.0.1:{port}/health")).is_success
            except httpx.TransportError:
                return False

        for _ in range(2):
            with socket.create_server(("127.0.0.1", 0)) as free:
                port = free.getsockname()[1]
            server = await asyncio.create_subprocess_exec(
                *(CONDA_PREFIX / "bin" / "llama-server", "--model", GGUF, "--port", str(port)),
                *("--threads", "1", "--parallel", str(SLOTS), "--ctx-size", "8192", *options),
                stderr=subprocess.DEVNULL,
            )
            stack.push_async_callback(server.wait)
            stack.callback(server.kill)
            await eventually(partial(is_ready, port), what="llama.cpp")
            await site.add_replica(port, SLOTS)
        client.base_url = httpx.URL(f"https://{site.address}/{site.route.project}/v1")
        yield client


async def ask(client: httpx.AsyncClient, messages: Messages) -> _Reply:
    """Stream one answer."""
    body = {
        "messages": messages,
        "model": MODEL,
        "max_tokens": 4,
        "temperature": 0,
        "stream": True,
        "stream_options": {"include_usage": True},
    }
    started = time.perf_counter()
    async with client.stream("POST", "/chat/completions", json=body) as response:
        events = [
            (time.perf_counter(), json.loads(line.removeprefix("data: ")))
            async for line in response.raise_for_status().aiter_lines()
            if line.startswith("data: {")
        ]
    tokens = [
        (at, text)
        for at, event in events
        for choice in event["choices"]
        if (text := choice["delta"].get("content"))
    ]
    usage = events[-1][1]["usage"]
    return _Reply(
        "".join(text for _, text in tokens),
        ((tokens or events)[0][0] - started) * 1000,
        usage["prompt_tokens"],
        usage["prompt_tokens_details"]["cached_tokens"],
    )


def opening(rng: random.Random) -> Messages:
    """Return the first messages of a conversation."""
    document = " ".join(rng.choices(WORDS, k=DOCUMENT_WORDS))
    return [
        {"role": "system", "content": "You answer questions about a list of words."},
        {"role": "user", "content": f"{document}\nWhat is this about?"},
    ]


async def converse(client: httpx.AsyncClient, seed: int, turns: int) -> list[_Reply]:
    """Hold one conversation, with a pause before each turn."""
    rng = random.Random(seed)
    messages, replies = opening(rng), []
    for _ in range(turns):
        await asyncio.sleep(rng.expovariate(1 / MEAN_PAUSE_S))
        replies.append(await ask(client, messages))
        messages.append({"role": "assistant", "content": replies[-1].text})
        messages.append({"role": "user", "content": f"Does it have a {rng.choice(WORDS)}?"})
    return replies


async def repeat_hot_prompt(client: httpx.AsyncClient, seed: int) -> list[_Reply]:
    """Send the prompt that all callers share."""
    rng, replies = random.Random(seed), []
    for _ in range(HOT_REQUESTS):
        await asyncio.sleep(rng.uniform(0, 0.1))
        replies.append(await ask(client, opening(random.Random(0))))
    return replies


async def measure(out: Report) -> None:
    """Run each workload with both policies."""
    for metric, turns, options, target in (
        ("cached_vs_leastconn", TURNS, ("--cache-ram", "0"), "target: 2; "),
        ("cached_with_ample_cache", TURNS, (), ""),
        ("cached_in_long_chats", 2 * TURNS, ("--cache-ram", "0"), ""),
    ):
        shares = []
        for policy in POLICIES:
            async with served(policy, *options) as client:
                runs = await asyncio.gather(
                    *(converse(client, n, turns) for n in range(CONVERSATIONS))
                )
            replies = [reply for run in runs for reply in run]
            shares.append(
                sum(r.cached_tokens for r in replies) / sum(r.prompt_tokens for r in replies)
            )
        against = f"{target}{shares[0]:.0%} against {shares[1]:.0%} of prompt tokens"
        out.add(Figure(metric, shares[0] / shares[1], "ratio", against))
    p95s = []
    for policy in POLICIES:
        async with served(policy) as client:
            runs = await asyncio.gather(*(repeat_hot_prompt(client, n) for n in range(HOT_CALLERS)))
        p95s.append(quantile([reply.first_token_ms for run in runs for reply in run], 0.95))
    against = f"target: at most 1.2; {p95s[0]:.0f} ms against {p95s[1]:.0f} ms"
    out.add(Figure("hot_ttft_p95_vs_leastconn", p95s[0] / p95s[1], "ratio", against))


def main() -> None:
    """Prepare the model and measure."""
    out = report("llm", __doc__)
    require("haproxy", "llama-server", *(() if GGUF.exists() else ("gguf", "transformers")))
    prepare_model()
    asyncio.run(measure(out))


if __name__ == "__main__":
    main()
