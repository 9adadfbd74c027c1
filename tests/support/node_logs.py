"""The real log files and the real shipper of a node, for a fake agent."""

import random
from collections.abc import Callable
from functools import partial
from pathlib import Path

from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.domain.events import RunKey
from edge_agent.node_disk.directories import Directories, RunDirectories
from edge_agent.run_files.outputs.log_shipper import LogShipper
from edge_agent.supervisor.logs import LogIndexWriter, LogWriter
from intertie.api.agent.v1.log_service_pb2_grpc import LogServiceStub
from intertie.model.task_logs import STREAMS
from serverlib.model.agent_session import StartRun
from serverlib.telemetry.registry import Metrics
from tests.support.regional_harness import RegionHarness


class LogFiles:
    """Writes the output of a placement as the supervisor does."""

    def __init__(
        self, directories: RunDirectories, utc_ms: Callable[[], int], cap_bytes: int = 1 << 30
    ) -> None:
        Path(directories.log("stdout")).parent.mkdir(parents=True)
        self._index = LogIndexWriter(directories.log("stdout"), cap_bytes, utc_ms)
        self.stdout, self.stderr = (LogWriter(directories.log(each), cap_bytes) for each in STREAMS)
        self.stdout.on_write = partial(self._index.record, 0)
        self.stderr.on_write = partial(self._index.record, 1)

    def close(self) -> None:
        for writer in (self.stdout, self.stderr, self._index):
            writer.close()


class NodeLogs:
    """The logs of one node of a region."""

    def __init__(self, harness: RegionHarness, node: str = "n1") -> None:
        self._harness = harness
        self._channels = harness.identity_channels(f"eu:node/{node}")
        self._directories = Directories(harness.path / node, None)

    def stub(self) -> LogServiceStub:
        return self._channels.stub(self._harness.address, self._harness.server_name, LogServiceStub)

    def shipper(self) -> LogShipper:
        """Return a new shipper, as after a start of the agent."""
        clock = self._harness.clock
        bulkhead = Bulkhead(Metrics(), lambda _: None)
        return LogShipper(self.stub, self._directories, clock, random.Random(0), bulkhead)

    def files(self, command: StartRun) -> LogFiles:
        directories = self._directories.for_run(RunKey(command.task, command.token))
        return LogFiles(directories, lambda: self._harness.clock.now().utc_ms)
