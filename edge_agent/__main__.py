"""Run an agent: `python -m edge_agent --config FILE [--check]`.

The process validates the configuration and then re-executes itself with the plain values. This
keeps the configuration libraries out of the memory of the running agent.
"""

import os
import signal
import sys
import tempfile
from collections.abc import Sequence
from typing import TYPE_CHECKING, NoReturn

import msgspec

import serverlib.runtime.process  # noqa: F401 - keeps rich out of memory
from edge_agent.domain.settings import AgentSettings
from intertie.base.exit import exit_process
from serverlib.model.shutdown import DRAIN_SIGNAL

if TYPE_CHECKING:
    from edge_agent.config import Config

_SETTINGS_FD = "--settings-fd"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run until a signal arrives. Return an exit code from the error catalog."""
    _defer_drain()
    argv = list(sys.argv[1:] if arguments is None else arguments)
    if argv[:1] == [_SETTINGS_FD]:
        with os.fdopen(int(argv[1]), "rb") as file:
            settings: AgentSettings = msgspec.json.decode(file.read(), type=AgentSettings)
        return _serve(settings)
    from edge_agent.config import Config
    from serverlib.runtime.process import command

    return command.main("edge_agent", Config, _exec_agent, argv, _check)


def _check(config: Config) -> int:
    from serverlib.runtime.process.checks import check_identity

    config.as_settings()
    check_identity(config.identity_dir, config.trust_domain)
    return 0


def _defer_drain() -> None:
    """Keep the drain signal pending, also across exec, until the agent can handle it."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.Signals[DRAIN_SIGNAL]])


def _exec_agent(config: Config) -> NoReturn:
    _exec_with(config.as_settings())


def _exec_with(settings: AgentSettings) -> NoReturn:
    with tempfile.TemporaryFile(buffering=0) as file:
        file.write(msgspec.json.encode(settings))
        file.seek(0)
        os.set_inheritable(file.fileno(), True)
        sys.stdout.flush()
        command = [sys.executable, "-m", "edge_agent", _SETTINGS_FD, str(file.fileno())]
        # uvloop starts helpers with fork(2), and gRPC's fork handlers often abort the child.
        os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
        os.execv(sys.executable, command)  # noqa: S606 - the same interpreter, without a shell


def _serve(settings: AgentSettings) -> int:
    from edge_agent.host_agent import HostAgent
    from edge_agent.node_disk.directories import UMASK
    from serverlib.runtime.process import (
        serving,  # before `app`: it blocks optional libraries
    )

    os.umask(UMASK)
    agent = HostAgent(settings)
    status = serving.run(agent, "agent", settings.log_level)
    if agent.wants_restart:
        _defer_drain()
        _exec_with(agent.next_settings)
    return status


if __name__ == "__main__":
    exit_process(main())
