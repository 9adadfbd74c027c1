"""Everyday commands load only what they use, because loading is most of their time."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.cli_harness import CliHarness

PROGRAM = """
import json, sys
from intertie.cli.app import run
assert run() == 0
from intertie.wire.mapping import _CONVERTERS
compiled = [c for c in _CONVERTERS.values() for name in ("read", "write") if name in vars(c)]
print(json.dumps([list(sys.modules), len(compiled)]))
"""
UNUSED = {
    *("rich", "structlog", "prometheus_client", "numpy", "httpx", "jinja2"),
    *("serverlib", "servercli"),
    *("intertie.billing.metering.verify", "intertie.sdk.protojson_mappers"),
    *("intertie.cli.tasks.task", "intertie.cli.tasks.checkpoint"),
}
ONLY_TO_SUBMIT = {"yaml", "pathspec"}
MAX_CONVERTERS = 25
"""A task with all its parts has over a hundred."""


@pytest.mark.parametrize(
    "command", ["task list", "task show", "task logs", "task cancel", "submit"]
)
def test_command_loads_only_what_it_uses(harness: CliHarness, command: str) -> None:
    task = harness.submit("everyday")
    harness.wait_for_run(task)
    harness.write(task, "stdout", b"hello\n")
    contexts = harness.contexts()
    contexts.save()
    arguments = {"task list": [], "submit": [harness.task_file("other")]}.get(command, [task])

    output = subprocess.check_output(
        [sys.executable, "-c", PROGRAM, *command.split(), *arguments],
        env={**os.environ, "INTERTIE_CONFIG": str(contexts.path)},
    )

    modules, converters = json.loads(output.splitlines()[-1])
    unused = UNUSED if command == "submit" else UNUSED | ONLY_TO_SUBMIT
    assert not unused.intersection(modules)
    assert converters <= MAX_CONVERTERS
