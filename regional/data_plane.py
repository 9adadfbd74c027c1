"""Create the components that move task data: payloads, results and blobs from other regions."""

import shutil
import sys
from functools import partial

from intertie.api.agent.v1.input_service_pb2_grpc import add_InputServiceServicer_to_server
from intertie.api.agent.v1.site_cache_service_pb2_grpc import add_SiteCacheServiceServicer_to_server
from intertie.api.federation.v1.blob_service_pb2_grpc import add_BlobServiceServicer_to_server
from intertie.api.federation.v1.task_service_pb2_grpc import add_TaskServiceServicer_to_server
from intertie.api.regional.v1.payload_service_pb2_grpc import add_PayloadServiceServicer_to_server
from intertie.base.interfaces import Clock
from intertie.transport.channels import Channels
from regional.adapters.assignments import PayloadLoader
from regional.adapters.checkpoint_import import CheckpointImport
from regional.adapters.checkpoints import CheckpointIndex
from regional.adapters.copies.holder import CopyHolder
from regional.adapters.copies.proofs import CopyProofs
from regional.adapters.copies.reader import CopyReader
from regional.adapters.copies.space import SWEEP_S, CopySpace
from regional.adapters.egress import RegionEgress
from regional.adapters.payloads import PayloadStore
from regional.adapters.peers import Peers
from regional.adapters.retention import BlobReferences
from regional.adapters.run_reader import ReadFromNode, RunReader
from regional.adapters.snapshot_transfer import SnapshotTransfer
from regional.adapters.snapshots import Snapshots
from regional.adapters.stubs import FederationStubs
from regional.config import Config
from regional.server.gateway.payloads import GatewayBlobServicer, PayloadServicer
from regional.server.gateway.results import ResultServicer
from regional.server.links.traffic import LinkTraffic
from regional.server.pilot_access import PilotBlobs
from regional.server.secrets import Ranks
from regional.server.site_cache import SiteCacheServicer
from regional.server.task_inputs import InputServicer
from serverlib.blobs.service import SharedBlobs
from serverlib.blobs.store import BlobStore
from serverlib.rpc.server import Server
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.store.sweeper import Sweeper


class DataPlane:
    """The parts that the gateway and the federation session share. Call `load` before use."""

    def __init__(
        self,
        config: Config,
        commit_loop: CommitLoop,
        blobs: BlobStore,
        channels: Channels,
        stubs: FederationStubs,
        read_from_node: ReadFromNode,
        clock: Clock,
    ) -> None:
        self._region = config.region
        self._blobs = blobs
        self._egress = RegionEgress(commit_loop, config.jurisdiction, clock)
        self.peers = Peers(channels, config.trust_domain, stubs.tasks, blobs, clock)
        self.link_traffic = LinkTraffic(commit_loop.post)
        self.payloads = PayloadStore(config, blobs, clock, self.peers.claimed_payloads)
        self.loader = PayloadLoader(config.region, self.payloads, self.peers)
        self.snapshots = Snapshots(commit_loop, blobs, clock, config.blob.retention)
        self.shared = SharedBlobs(blobs, clock)
        self._references = BlobReferences(commit_loop.store, blobs)
        space = CopySpace(
            commit_loop,
            self.shared,
            self._unneeded,
            clock,
            config.max_copy_bytes(),
            config.max_project_copy_bytes(),
        )
        index = CheckpointIndex(blobs, self.snapshots.keep, self.snapshots.keep_for_copy)
        copies = CopyReader(space, blobs, self._egress)
        store = commit_loop.store
        self.reader = RunReader(store, blobs, read_from_node, self._egress, index, copies)
        self.transfer = SnapshotTransfer(commit_loop, blobs, clock)
        self.checkpoints = CheckpointImport(
            config.region,
            commit_loop,
            blobs,
            self.transfer,
            self.peers,
            clock,
            self.reader.checkpoint_blobs,
        )
        proofs = CopyProofs(blobs, self.reader.report)
        self.copies = CopyHolder(
            space, blobs, self.transfer, self.peers.gateways, self._egress, proofs
        )
        expire = partial(space.expire, config.retention.runs, self.peers.needed_checkpoints)
        interval_s = config.blob.gc_interval / 1000
        self.sweepers = (
            Sweeper("receipts of blobs", self.transfer.sweep),
            Sweeper("expired copies", expire, interval_s),
            Sweeper("blobs of copies", space.sweep, min(interval_s, SWEEP_S)),
        )

    async def load(self) -> None:
        """Read the stored payloads and copies."""
        await self.payloads.load()
        await self.copies.space.load()

    async def _unneeded(self, digests: set[str]) -> set[str]:
        unneeded = digests - await self._references.needed()
        return {sha256 for sha256 in unneeded if not self.payloads.has_file(sha256)}

    def add_inputs_to(self, server: Server, ranks: Ranks, access: PilotBlobs) -> None:
        """Add the service for `task:` inputs to the server that nodes call."""
        inputs = InputServicer(
            self._region,
            ranks,
            self.reader.report,
            self.peers,
            self._blobs,
            self.transfer,
            access.grant,
        )
        add_InputServiceServicer_to_server(inputs, server)

    def add_to(self, gateway: Server) -> None:
        """Add the services for payloads and results to a gateway before it starts."""
        payloads = PayloadServicer(self.payloads, self._egress.check_payload)
        add_PayloadServiceServicer_to_server(payloads, gateway)
        blobs = GatewayBlobServicer(self._blobs, payloads, self.payloads)
        add_BlobServiceServicer_to_server(blobs, gateway)
        results = ResultServicer(self.reader.stream, self.peers.locate_runs)
        add_TaskServiceServicer_to_server(results, gateway)


def make_site_cache(
    config: Config,
    commit_loop: CommitLoop,
    ranks: Ranks,
    access: PilotBlobs,
    clock: Clock,
    server: Server,
) -> SiteCacheServicer:
    """Add the cache of remote inputs to the server that nodes call."""

    def free_bytes() -> int:
        if access.store.bucket is not None:
            return sys.maxsize
        usage = shutil.disk_usage(config.blobs_url)
        return usage.free if usage.total else sys.maxsize  # Some mounts report no size.

    cache = SiteCacheServicer(
        commit_loop, ranks, access, clock, config.max_input_bytes(), free_bytes
    )
    add_SiteCacheServiceServicer_to_server(cache, server)
    return cache
