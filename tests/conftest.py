"""Settings that make a test run give the same result on every machine."""

import asyncio
import atexit
import gc
import os
import re
import signal
import urllib.request
import warnings
from collections.abc import Callable, Generator, Iterator
from types import FrameType
from unittest import mock

import pytest
import uvloop
from hypothesis import HealthCheck, settings

import serverlib.runtime.process  # noqa: F401 - as in services, logs get no slow, coloured tracebacks
from tests.support.properties import examples

MAX_ID_LENGTH = 200

# Every setting that Hypothesis would change when it detects CI is fixed here. Tests share the
# machine, so a time limit for one example would fail at random.
settings.register_profile(
    "repeatable",
    max_examples=examples(100),
    derandomize=True,
    database=None,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("explore", settings.get_profile("repeatable"), derandomize=False)
settings.load_profile("explore" if "INTERTIE_TEST_EXPLORE" in os.environ else "repeatable")

# The developer's own shell must not configure the programs under test. For example, the README
# has readers export INTERTIE_CONFIG, and Typer prints colours when GITHUB_ACTIONS is set.
SHELL_SETTINGS = re.compile(
    r"INTERTIE_(?!TEST_|CHAOS_|DATA$).*|ETCD_.*|PG[A-Z]+|\w+_VISIBLE_DEVICES"
    r"|COLUMNS|LINES|FORCE_COLOR|PY_COLORS|GITHUB_ACTIONS"
)
for variable in list(filter(SHELL_SETTINGS.fullmatch, os.environ)):
    del os.environ[variable]
# Tests share the machine: its load must not take capacity from their agents, and probes cost time.
os.environ["INTERTIE_AGENT_TELEMETRY__HOST"] = "false"
os.environ["INTERTIE_AGENT_TELEMETRY__CPU_PROBE"] = "false"
os.environ["INTERTIE_AGENT_TASK__LOW_WEIGHT"] = "false"
# Agents must not change the firewall of this machine. Tests of veth create their own namespaces.
os.environ["INTERTIE_AGENT_SANDBOX__VETH"] = "false"
# Assertions look for phrases, which a line break would split. `CliHarness` checks the width.
os.environ["INTERTIE_WIDTH"] = "0"
urllib.request.install_opener(urllib.request.build_opener(urllib.request.ProxyHandler({})))
os.umask(0o022)
# BLAS threads spin while they wait, which starves the tests that run beside them.
os.environ.setdefault("OMP_NUM_THREADS", "1")

# Otherwise pytest-asyncio creates an event loop before its first test and never closes it. A later
# asyncio.run discards that loop, and the ResourceWarning fails an unrelated test.
asyncio.set_event_loop(None)

# A shell starts background jobs with SIGINT ignored. Subprocesses would inherit that, and tests of
# Ctrl-C would hang.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


def disable_grpc_fork_handlers() -> None:
    """Do as the agent does, because the handlers abort the children that uvloop forks.

    gRPC reads the variable once. The programs under test must not inherit it.
    """
    with mock.patch.dict(os.environ, GRPC_ENABLE_FORK_SUPPORT="0"):
        import grpc

        grpc.insecure_channel("127.0.0.1:1").close()


disable_grpc_fork_handlers()
gc.disable()  # Collecting tests creates many objects and little garbage.
atexit.register(gc.freeze)  # pytest has looked for leaks by then, so the exit need not collect.


def pytest_asyncio_loop_factories() -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Run asynchronous tests on the event loop of the services."""
    return {"uvloop": uvloop.new_event_loop}


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer() -> Generator[None, object, object]:
    """Raise a timeout as SystemExit. uvloop only logs other exceptions of a signal handler."""
    result = yield
    on_timeout = signal.getsignal(signal.SIGALRM)
    if not callable(on_timeout):
        return result

    def leave_the_loop(number: int, frame: FrameType | None) -> None:
        try:
            on_timeout(number, frame)
        except pytest.fail.Exception as timeout:
            if asyncio._get_running_loop() is None:
                raise
            raise SystemExit(timeout.msg) from None

    signal.signal(signal.SIGALRM, leave_the_loop)
    return result


@pytest.fixture(autouse=True)
def no_open_transports() -> Iterator[None]:
    """Fail after a test that leaks one. If uvloop's warning raised, closing the loop would hang."""
    with warnings.catch_warnings(record=True) as recorded:
        yield
    assert not [str(each.message) for each in recorded]


@pytest.fixture
def has_short_leases(request: pytest.FixtureRequest) -> bool:
    """Whether the test has the mark `short_leases`. Other tests get leases that outlast pauses."""
    return request.node.get_closest_marker("short_leases") is not None


def pytest_make_parametrize_id(val: object, argname: str) -> str | None:
    """Keep large inputs out of test IDs, which go into logs, variables and command lines."""
    if isinstance(val, str | bytes) and len(val) > MAX_ID_LENGTH:
        return f"{argname} of length {len(val)}"
    return None


def pytest_itemcollected(item: pytest.Item) -> None:
    """Give heavy tests a longer default timeout, because several of them share the cores."""
    if item.get_closest_marker("heavy") and not item.get_closest_marker("timeout"):
        item.add_marker(pytest.mark.timeout(400))


def pytest_collection_finish() -> None:
    """Keep the garbage collector from scanning thousands of collected tests again and again."""
    gc.freeze()
    gc.set_threshold(20_000, 20, 100)
    gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Escape names that are not UTF-8 in captured output. They would crash a parallel run."""
    report = yield
    report.sections = [
        (title, text.encode(errors="backslashreplace").decode()) for title, text in report.sections
    ]
    return report
