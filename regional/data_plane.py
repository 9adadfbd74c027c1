"""Create the components that move task data: payloads, results and blobs from other regions."""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from functools import partial

from intertie.api.agent.v1.input_service_pb2_grpc import add_InputServiceServicer_to_server
from intertie.api.agent.v1.log_service_pb2_grpc import add_LogServiceServicer_to_server
from intertie.api.agent.v1.site_cache_service_pb2_grpc import add_SiteCacheServiceServicer_to_server
from intertie.api.federation.v1.blob_service_pb2 import BatchedBlob
from intertie.api.federation.v1.blob_service_pb2_grpc import add_BlobServiceServicer_to_server
from intertie.api.federation.v1.task_service_pb2 import StoredRun, StoredRunStatus
from intertie.api.federation.v1.task_service_pb2_grpc import add_TaskServiceServicer_to_server
from intertie.api.regional.v1.payload_service_pb2_grpc import add_PayloadServiceServicer_to_server
from intertie.base.interfaces import Clock
from intertie.base.timeouts import scaled
from intertie.errors import Reason, error
from intertie.identity.spiffe import Role
from intertie.model.inputs import uploaded_digests
from intertie.model.names import project_of
from intertie.model.partners import (
    OWN_FEDERATION,
    federation_of,
    federation_of_task,
    tenant_of,
)
from intertie.model.states import Party
from intertie.model.units import format_size
from regional.adapters.checkpoint_import import CheckpointImport
from regional.adapters.copies.payloads import PayloadHandover
from regional.adapters.copies.proofs import CopyProofs
from regional.adapters.copies.receiver import CopyReceiver
from regional.adapters.data_review import DataReview
from regional.adapters.egress import RegionEgress
from regional.adapters.federation_sweeper import FederationSweeper
from regional.adapters.hand_back import HandBack
from regional.adapters.loss_reports import LossReports
from regional.adapters.membership import Memberships
from regional.adapters.overview import PoolObserver
from regional.adapters.payloads import PayloadStore
from regional.adapters.retention import RunRetention
from regional.adapters.rows import restore_pause
from regional.adapters.run_reader import RunReader
from regional.adapters.secrets import CiphertextFiles
from regional.config import Config
from regional.domain.core import RegionCore
from regional.domain.events import ImportMeasured, StorageChanged
from regional.domain.pool.run_store import staged_ranks
from regional.domain.rows import LEADER, RESTORED, RUN, SHARD, federation_key
from regional.domain.session import Leader
from regional.logs.store import RunLogs
from regional.server.agent.sessions import AgentSessions
from regional.server.gateway.payloads import PayloadServicer
from regional.server.gateway.results import ResultServicer
from regional.server.links.traffic import LinkTraffic
from regional.server.node_blobs import NodeBlobs
from regional.server.node_logs import LogServicer
from regional.server.secrets import Ranks
from regional.server.site_cache import SiteCacheServicer
from regional.server.task_inputs import InputServicer
from regional.storage.blob_source import BlobSource
from regional.storage.older_snapshots import OlderSnapshots
from regional.storage.peers import Peers
from regional.storage.pull import Puller
from regional.storage.task_data import TaskData, task_of
from serverlib.blobs.client_uploads import UPLOADS, ClientUploads
from serverlib.blobs.direct import DirectTransfers
from serverlib.blobs.references import MIN_BLOB_BYTES, Reference, References, StorageClass
from serverlib.blobs.scrub import POLL_S, Scrubber
from serverlib.blobs.service import BlobServicer
from serverlib.blobs.space import StoreSpace
from serverlib.blobs.store import BlobStore
from serverlib.model.federation_session import ReadBytes
from serverlib.rpc.call import caller
from serverlib.rpc.server import Server
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.store.sweeper import Sweeper

SYNC_S = scaled(1.0)
EXPIRE_S = 60.0


class DataPlane:
    """The parts that the gateway and the federation session share. Call `load` before use."""

    def __init__(
        self,
        config: Config,
        commit_loop: CommitLoop,
        blobs: BlobStore,
        memberships: Memberships,
        nodes: AgentSessions,
        clock: Clock,
        on_transfer: Callable[[int, int], None],
        direct: DirectTransfers,
    ) -> None:
        self._config = config
        self._commit_loop = commit_loop
        store, keep_ms = commit_loop.store, config.blob.retention
        self._egress = RegionEgress(commit_loop, config.jurisdiction, clock)
        self._memberships = memberships
        self.link_traffic = LinkTraffic(commit_loop.post)
        self.references = References(store, lambda: commit_loop.heads[SHARD].epoch, blobs, clock)
        self.references.may_collect = self._knows_its_runs
        self.tasks = TaskData(commit_loop, self.references, config.retention.runs, keep_ms)
        self._review = DataReview(config.region, self.tasks, self._check_runs, keep_ms)
        self._max_project_bytes = config.max_project_bytes()
        self.scrubber = Scrubber(
            self.references, config.blob.scrub_interval, config.blob.scrub_rate
        )
        self._losses: dict[str, LossReports] = {}
        self.losses_of(OWN_FEDERATION)
        self.space = StoreSpace(
            self.references,
            config.retention.max_bytes,
            config.retention.max_copy_bytes,
            self._review.droppable,
            self._review.announce_drop,
            self._is_home,
            self._drop_for_space,
        )
        self.space.is_leaving = self._is_leaving
        self._older = OlderSnapshots(
            commit_loop, self.tasks, self._review.review, self._drop_for_space
        )
        self.direct = direct
        self.references.on_dropped.append(lambda lease: direct.discard_uploads(lease.key))
        self._puller = Puller(self.space, direct, self._report_rate)
        self.uploads = ClientUploads(self.space, partial(check_upload, config))
        self.payloads = PayloadStore(config, self.uploads, clock, self._claimed_payloads)
        self.source = BlobSource(
            self._puller,
            lambda project: memberships.of(project).stubs.blobs(),
            self._peers,
            keep_ms,
            on_transfer,
        )
        self.checkpoints = CheckpointImport(commit_loop, self.tasks, self._puller, self._peers)
        self.node_blobs = NodeBlobs(
            config.region,
            commit_loop,
            self.tasks,
            self.uploads,
            self.source,
            direct,
            nodes.is_attached,
            self.checkpoints.wait_for_blob,
            self._older,
        )
        self.observer = PoolObserver(commit_loop, clock, config.timing.heartbeat)
        self._make_readers(nodes)
        self.ciphertexts = CiphertextFiles(config.state_dir / "secrets")
        self.copies = self._make_copies()
        self._make_sweepers(clock)

    def _peers(self, project: str) -> Peers:
        return self._memberships.of(project).peers

    async def _check_runs(self, runs: Sequence[StoredRun]) -> Sequence[StoredRunStatus]:
        federations = {federation_of_task(run.task) for run in runs}
        assert len(federations) == 1, "a federation would let another one's checkpoints expire"
        return await self._memberships.require(federations.pop()).peers.check_runs(runs)

    async def _claimed_payloads(self, federation: str, digests: Sequence[str]) -> Collection[str]:
        return await self._memberships.require(federation).peers.claimed_payloads(digests)

    async def _drop_for_space(self, reference: Reference) -> bool:
        return await self.losses_of(federation_of(reference.project)).drop(reference)

    def losses_of(self, federation: str) -> LossReports:
        """Return the outbox for the lost data of a federation."""
        if federation not in self._losses:
            self._losses[federation] = LossReports(
                self._config.region,
                self.references,
                self.scrubber,
                self._check_runs,
                partial(self._generation, federation),
                federation,
            )
        return self._losses[federation]

    def stored_bytes(self, federation: str) -> int:
        """Return the size of all data of a federation."""
        usage = self.references.usage.items()
        return sum(used.total() for project, used in usage if federation_of(project) == federation)

    def federations_with_data(self) -> set[str]:
        """Return the federations whose data the region stores."""
        return {federation_of(name) for name, used in self.references.usage.items() if used}

    def _federations(self) -> set[str]:
        """Return those with a membership or with data. A restore can leave only the data."""
        members = {membership.federation for membership in self._memberships}
        return members | self.federations_with_data()

    def _report_rate(self, project: str, source: str, bytes_per_s: int) -> None:
        event = ImportMeasured(project=project, source=source, bytes_per_s=bytes_per_s)
        self._commit_loop.post(event)

    def _make_readers(self, nodes: AgentSessions) -> None:
        commit_loop, keep_ms = self._commit_loop, self._config.retention.runs
        self.logs = RunLogs(self.space, lambda key: commit_loop.runtime.view.get(RUN, key), keep_ms)
        self.reader = RunReader(
            commit_loop.store, self.tasks, self.logs, nodes.read, self._egress, self.observer.answer
        )

    def _make_copies(self) -> CopyReceiver:
        proofs = CopyProofs(self.references.blobs, self.reader.report)
        handover = PayloadHandover(
            self.payloads,
            self.ciphertexts,
            self.uploads,
            self.source,
            self._puller,
            self._peers,
            proofs,
            self._config.blob.retention,
        )
        return CopyReceiver(
            self.tasks,
            self._puller,
            self._peers,
            self._egress,
            proofs,
            handover,
            self._older,
            lambda: restore_pause(self._commit_loop).is_paused,
        )

    def _make_sweepers(self, clock: Clock) -> None:
        config, commit_loop = self._config, self._commit_loop
        interval_s = config.blob.gc_interval / 1000
        for_each = partial(FederationSweeper, federations=self._federations)
        hand_back = HandBack(self.space, self.tasks, self._check_runs, self._drop_for_space)
        runs = RunRetention(commit_loop, clock, config.retention.runs, self.tasks, self.logs)
        self.sweepers = (
            for_each("expired references", self._expire, interval_s=min(interval_s, EXPIRE_S)),
            Sweeper("unfinished uploads", self.references.sweep_root, interval_s),
            for_each("payloads", self.payloads.expire, interval_s=interval_s),
            Sweeper("ended runs", runs.sweep),
        )
        self.collectors = (
            Sweeper("leases", self._sync, SYNC_S),
            Sweeper("logs", self.logs.seal_ended, SYNC_S),
            Sweeper("blobs", self._collect, SYNC_S),
            for_each("superseded snapshots", self._review.drop_superseded, interval_s=SYNC_S),
            for_each("data to hand back", hand_back.sweep, interval_s=SYNC_S),
            for_each("reports of lost data", self._send_losses, interval_s=POLL_S),
            *self.scrubber.sweepers,
        )
        """Unlike `sweepers`, these do not depend on the clock."""

    async def load(self) -> None:
        """Read what is stored."""
        for part in (self.references, self.scrubber, self.tasks, self.payloads, self.copies):
            await part.load()
        await self.logs.load()

    async def add_node_services_to(self, server: Server, ranks: Ranks) -> None:
        """Add the services for inputs and logs to the server that nodes call."""
        config, access = self._config, self.node_blobs
        add_LogServiceServicer_to_server(LogServicer(self.logs, access.is_attached), server)
        inputs = InputServicer(
            config.region, ranks, self.reader, self._peers, self._puller, access.grant
        )
        add_InputServiceServicer_to_server(inputs, server)
        clock, keep_ms = self.references.clock, config.blob.retention
        cache = SiteCacheServicer(
            self._commit_loop, ranks, access, clock, config.max_input_bytes(), keep_ms
        )
        await cache.load()
        add_SiteCacheServiceServicer_to_server(cache, server)

    def add_to(self, gateway: Server) -> None:
        """Add the services for payloads and results to a gateway before it starts."""
        payloads = PayloadServicer(
            self.payloads, self.uploads, self._egress.check_payload, self._egress.check_upload
        )
        add_PayloadServiceServicer_to_server(payloads, gateway)
        blobs = BlobServicer(payloads.authorize, payloads.check_residency)
        add_BlobServiceServicer_to_server(blobs, gateway)
        results = ResultServicer(
            self.reader.stream, self._memberships.own.peers.locate_runs, self._sign
        )
        add_TaskServiceServicer_to_server(results, gateway)

    async def _sign(self, request: ReadBytes, batch: Sequence[str]) -> dict[str, BatchedBlob]:
        if caller().role is not Role.SCHEDULER:
            return {}
        sizes = await self.reader.find_batch(request, batch)
        store = self.references.blobs.of(project_of(request.task))
        signed = {}
        for sha256, size in sizes.items():
            if url := await self.direct.serve(store, str(caller()), sha256, size):
                signed[sha256] = BatchedBlob(sha256=sha256, size_bytes=size, url=url)
        return signed

    def _is_home(self, project: str) -> bool:
        core = self._commit_loop.runtime.core
        homes = core.lender.policy.home_projects if isinstance(core, RegionCore) else ()
        return project == self._config.region or (project in homes and not federation_of(project))

    def _is_leaving(self, lease: Reference) -> bool:
        core = self._commit_loop.runtime.core
        if not isinstance(core, RegionCore) or not (run := core.runs.latest(task_of(lease))):
            return False
        ranks = core.runs.ranks(run)
        return any(rank.is_live and rank.stop and rank.stop.cause is Party.OWNER for rank in ranks)

    def _knows_its_runs(self, project: str) -> bool:
        """A region that was restored from a backup first learns of a federation's newer runs."""
        key = federation_key(federation_of(project))
        marker = self._commit_loop.runtime.view.get(RESTORED, key)
        return self._commit_loop.is_loaded and marker is None

    def _generation(self, federation: str) -> int:
        leader = self._commit_loop.runtime.view.get(LEADER, federation_key(federation))
        return leader.generation if isinstance(leader, Leader) else 0

    async def _sync(self) -> int:
        await self.tasks.sync_changed()
        return 0

    async def _send_losses(self, federation: str) -> int:
        return await self.losses_of(federation).send()

    async def _expire(self, federation: str) -> int:
        return await self.references.expire(
            self._review_due, lambda project: federation_of(project) == federation
        )

    async def _collect(self) -> int:
        results = Counter[str]()
        for project, usage in self.references.usage.items():
            results[tenant_of(project)] += usage[StorageClass.RESULT]
        refusals = {
            project: f"project {project} keeps {format_size(used)} of finished tasks there, and "
            f"`retention.max_project_bytes` is {format_size(self._max_project_bytes)}; "
            "`intertie task delete` frees space"
            for project, used in results.items()
            if used >= self._max_project_bytes
        }
        core = self._commit_loop.runtime.core
        if isinstance(core, RegionCore) and core.runs.storage_refusals != refusals:
            self._commit_loop.post(StorageChanged(refusals))
        return await self.references.collect()

    async def _review_due(self, due: Sequence[Reference]) -> None:
        if any(each.storage_class is StorageClass.UPLOAD for each in due):
            await self.payloads.expire(federation_of(due[0].project))
            runs = staged_ranks(self._commit_loop.runtime.view.values)
            await self.uploads.review(
                due, {each for run in runs for each in uploaded_digests(run.spec)}
            )
        await self.logs.renew(due)
        await self._review.review([each for each in due if each.owner != UPLOADS])


def check_upload(config: Config, project: str, size: int, stored: int, pending: int) -> None:
    """Raise QUOTA_EXCEEDED if a guest would exceed `gateway.max_stored`. See `CheckQuota`."""
    region, limit = config.region, config.gateway.max_stored
    if project != region and stored + pending + max(size, MIN_BLOB_BYTES) > limit:
        raise error(
            Reason.QUOTA_EXCEEDED,
            f"Project {project} has {format_size(stored)} of uploads at {region}, and "
            f"{format_size(pending)} of unfinished or failed uploads; {format_size(size)} more "
            f"would exceed the limit of {format_size(limit)}.",
            remedy="Delete old tasks, or ask the operator to raise `gateway.max_stored`.",
        )
