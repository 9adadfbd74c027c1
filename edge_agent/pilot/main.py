"""Start a pilot: join the region, run the agent in a scratch directory, and delete it again."""

import asyncio
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path

import uvloop

from edge_agent.config import Config
from edge_agent.node_disk.directories import UMASK
from edge_agent.pilot.agent import PilotAgent
from edge_agent.pilot.config import PilotConfig, agent_defaults
from edge_agent.pilot.identity import MemoryIdentity, enroll
from edge_agent.pilot.scratch import scratch_directory
from edge_agent.supervisor.machine import linux
from intertie.base import garbage_collection, logs
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.identity.authority import new_key
from intertie.sdk.membership.values import Enrollment
from serverlib.config import load
from serverlib.model.pilots import TOKEN_VARIABLE
from serverlib.runtime.process import command

_RETRY_S = 1.0

_log = logs.logger(__name__)


def main(started_ns: int) -> int:
    """Run until the pilot has left. Return 0, or print an error and return its exit code.

    Args:
        started_ns: When the job started, on the boot clock.
    """
    options = command.parser("edge_agent.pilot").parse_args()
    linux.set_not_dumpable()
    os.umask(UMASK)
    garbage_collection.tune_allocator()
    logs.set_up(SystemClock(), service="pilot", level="INFO")
    try:
        pilot = load(PilotConfig)
        os.environ.pop(TOKEN_VARIABLE, None)
        if options.check:
            raise error(Reason.CONFIG_INVALID, "A pilot has no --check. Check its provider.")
        uvloop.run(_run(pilot, options.config, options.set, started_ns))
    except OSError as exc:
        return _fail(error(Reason.CONFIG_INVALID, f"The pilot cannot use its files: {exc}."))
    except IntertieError as exc:
        return _fail(exc)
    return 0


def _fail(failure: IntertieError) -> int:
    """Print one line, because the provider shows the last line of the output."""
    sys.stderr.write(" ".join(str(failure).split()) + "\n")
    return failure.entry.exit


async def _run(
    pilot: PilotConfig, file: Path | None, flags: Sequence[str], started_ns: int
) -> None:
    enrollment, identity = await _join(pilot)
    with scratch_directory(pilot.scratch, pilot.name) as directory:
        defaults = agent_defaults(pilot, os.environ) | {
            "node": pilot.name,
            "region": enrollment.region,
            "scheduler": enrollment.endpoints[0],
            "trust_domain": enrollment.trust_domain,
            "state_dir": directory,
            "identity_dir": directory,
            "renew": True,
        }
        config = load(Config, file=file, flags=flags, defaults=defaults)
        logs.set_up(SystemClock(), service="pilot", level=config.log_level)
        settings = changed(config.as_settings(), pilot_grace_ms=pilot.grace)
        agent = PilotAgent(settings, pilot, identity, started_ns)
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, agent.on_signal)
        garbage_collection.tune_for_service()
        await agent.run()


async def _join(pilot: PilotConfig) -> tuple[Enrollment, MemoryIdentity]:
    """Enroll, and wait for a region that is restarting."""
    loop, key = asyncio.get_running_loop(), new_key()
    deadline = loop.time() + pilot.disconnect_timeout / 1000
    while True:
        try:
            return await enroll(pilot.endpoint, pilot.read_token(), pilot.name, key)
        except IntertieError as exc:
            if exc.entry.code != "UNAVAILABLE" or loop.time() > deadline:
                raise
            _log.info("region unreachable", error=exc.message)
        await asyncio.sleep(_RETRY_S)
