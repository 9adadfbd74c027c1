"""A tiny model for `examples/large-model`, and a way to follow its long tests."""

import os
import subprocess
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

import pytest

from intertie.errors import IntertieError
from intertie.formats.run_status import format_status
from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.support.cluster import User, is_running
from tests.support.waiting import eventually

ML_PYTHON = os.environ.get("INTERTIE_TEST_ML_PYTHON", "")
LONG_S = 900
STALL_S = 240
_TAIL_CHARS = 3_000
_PROGRAM = """
import sys, tokenizers, transformers as hf
hf.set_seed(0)
letters = {chr(code): code for code in range(128)}
tokenizer = tokenizers.Tokenizer(tokenizers.models.BPE(letters, []))
template = "{% for each in messages %}{{ each.content }}|{% endfor %}"
hf.PreTrainedTokenizerFast(
    tokenizer_object=tokenizer, eos_token="|", chat_template=template
).save_pretrained(sys.argv[1])
config = hf.LlamaConfig(
    vocab_size=128, hidden_size=64, intermediate_size=128, num_hidden_layers=2,
    num_attention_heads=2, tie_word_embeddings=True, attention_dropout=0.1,
)
hf.LlamaForCausalLM(config).save_pretrained(sys.argv[1])
"""


def write_tiny_model(directory: Path) -> None:
    """Write a chat model with random weights. A save of its training has about 1 MiB."""
    subprocess.run([ML_PYTHON, "-c", _PROGRAM, str(directory)], check=True)


@dataclass
class Training:
    """Follows a gang of two, and prints its progress, which `pytest -s` shows at once.

    A wait fails as soon as the task ends, fails or stalls. It then shows the task's logs, and the
    files of `server_logs`.
    """

    user: User
    task: Task
    server_logs: Callable[[], Iterable[Path]]
    allows_failures: bool = False
    stdout: str = ""
    """That of rank 0 in the current run."""

    async def wait_until(self, condition: Callable[[Task], bool], what: str) -> Task:
        first_seen: dict[str, float] = {}

        async def check() -> bool:
            self.task = task = await self.user.client.get_task(str(self.task.name))
            self.stdout = await self._log("stdout", 0) if is_running(task) or task.is_final else ""
            status = self._status()
            if status not in first_seen:
                first_seen[status] = time.perf_counter()
                print(time.strftime("%X"), status, flush=True)
            if condition(task):
                return True
            has_failed = not self.allows_failures and any(run.failures for run in task.runs)
            is_stalled = time.perf_counter() - max(first_seen.values()) > STALL_S
            if task.is_final or task.held or has_failed or is_stalled:
                pytest.fail(f"waiting for {what}: {status}\n{await self._report()}", pytrace=False)
            return False

        await eventually(check, LONG_S, 1, what=what)
        return self.task

    async def wait_for_line(self, text: str) -> None:
        await self.wait_until(lambda task: is_running(task) and text in self.stdout, repr(text))

    async def finish(self) -> Task:
        return await self.wait_until(lambda task: task.state is TaskState.SUCCEEDED, "its success")

    def _status(self) -> str:
        parts: list[object] = [self.task.state, self.task.wait, self.task.message]
        if run := self.task.run:
            parts += [f"run {run.n}", run.state, format_status(run.conditions, run.progress)]
        parts += self.stdout.splitlines()[-1:]
        return " | ".join(str(part) for part in parts if part)

    async def _log(self, stream: str, rank: int) -> str:
        try:
            return (await self.user.logs(self.task, stream, rank=rank)).decode(errors="replace")
        except IntertieError as problem:
            return f"no log: {problem}"

    async def _report(self) -> str:
        logs = {str(path): path.read_text(errors="replace") for path in self.server_logs()}
        for rank in (0, 1):
            logs[f"stderr of rank {rank}"] = await self._log("stderr", rank)
        for run in self.task.runs:
            logs[f"run {run.n}"] = f"{run.outcome}: {run.message} {run.failures}"
        return "\n".join(f"--- {name}\n{text[-_TAIL_CHARS:]}" for name, text in logs.items())
