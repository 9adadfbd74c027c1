"""Logs are JSON lines with context fields and without secrets, including those of libraries."""

import importlib
import io
import json
import logging
import subprocess
import sys
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest
import structlog

from intertie.base.clock import SystemClock
from intertie.base.logs import Field, logger, set_up
from tests.support.configs import REGION, agent_config


@pytest.fixture(autouse=True)
def _restored() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = list(root.handlers), root.level
    yield
    structlog.reset_defaults()
    structlog.contextvars.clear_contextvars()
    root.handlers[:] = handlers
    root.setLevel(level)


def lines(stream: io.StringIO) -> list[dict[str, Any]]:
    return [json.loads(line) for line in stream.getvalue().splitlines()]


@pytest.fixture
def stream() -> io.StringIO:
    stream = io.StringIO()
    set_up(SystemClock(), service="regional", stream=stream)
    return stream


def test_a_line_is_json_with_time_service_and_bound_fields(stream: io.StringIO) -> None:
    structlog.contextvars.bind_contextvars(**{Field.TASK.value: "projects/p/tasks/1"})
    logger("x").info("run started", run=3)
    (line,) = lines(stream)
    assert line["event"] == "run started"
    assert (line["service"], line["level"], line["run"]) == ("regional", "info", 3)
    assert line["task"] == "projects/p/tasks/1"
    assert line["time"].endswith("+00:00")


def test_lines_below_the_level_are_not_written(stream: io.StringIO) -> None:
    logger("x").debug("detail")
    assert lines(stream) == []


def test_standard_logging_uses_the_same_format(stream: io.StringIO) -> None:
    logging.getLogger("grpc").warning("lost %s", "peer")
    (line,) = lines(stream)
    assert (line["event"], line["level"]) == ("lost peer", "warning")


def test_a_traceback_is_one_field(stream: io.StringIO) -> None:
    try:
        raise ValueError("bad")
    except ValueError:
        logger("x").exception("failed")
    (line,) = lines(stream)
    assert "ValueError: bad" in line["exception"]


@pytest.mark.parametrize(
    "fields",
    [
        {"join_token": "abc-hidden"},
        {"db_password": "abc-hidden"},
        {"argument": "intertie1.id.abc-hidden.pin"},
        {"body": "-----BEGIN PRIVATE KEY-----abc-hidden"},
    ],
)
def test_secrets_are_redacted(stream: io.StringIO, fields: dict[str, str]) -> None:
    logger("x").info("hello", **fields)
    assert "abc-hidden" not in stream.getvalue()
    assert "redacted" in stream.getvalue()


def test_terminal_gets_plain_text() -> None:
    stream = io.StringIO()
    set_up(SystemClock(), service="cli", stream=stream, human=True)
    logger("x").info("hello", run=3)
    assert "hello" in stream.getvalue()
    assert not stream.getvalue().startswith("{")


def test_a_program_that_sets_up_no_logging_keeps_its_stdout() -> None:
    code = "from intertie.base.logs import logger; logger('sdk').warning('lost', error='x')"
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True)
    assert (result.stdout, result.stderr) == (b"", b"event=lost error=x\n")


@pytest.mark.parametrize("service", ["federation", "regional", "edge_agent"])
def test_a_service_logs_only_at_its_configured_level(
    service: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def serve(_: object) -> int:
        logger(service).info("routine")
        logger(service).warning("unusual")
        return 0

    monkeypatch.setattr("serverlib.runtime.process.serving._serve", serve)
    for name in ("serving.garbage_collection.tune_allocator", "descriptors.raise_limit"):
        monkeypatch.setattr(f"serverlib.runtime.process.{name}", Mock())
    for name in ("os.umask", "sys.setswitchinterval"):  # These would outlast the test too.
        monkeypatch.setattr(name, Mock())
    program = importlib.import_module(f"{service}.__main__")
    if service == "edge_agent":  # Its `main` replaces the process before it gets here.
        program._serve(agent_config("log_level=WARNING").as_settings())
    else:
        required = REGION if service == "regional" else ("state_dir=state",)
        program.main([f"--set={each}" for each in (*required, "log_level=WARNING")])
    logged = lines(io.StringIO(capsys.readouterr().err))
    assert [line["event"] for line in logged] == ["unusual"]
