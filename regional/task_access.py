"""Assemble the region's services for secrets, debug sessions, links and deletion."""

from collections.abc import Iterable

from intertie.api.federation.v1.debug_service_pb2_grpc import add_DebugServiceServicer_to_server
from intertie.api.federation.v1.secret_service_pb2_grpc import add_SecretServiceServicer_to_server
from intertie.base.codec import decoder
from intertie.base.interfaces import Clock
from intertie.errors import Reason
from intertie.model.lending import Lending
from regional.adapters.deletions import Deleter
from regional.adapters.egress import RegionEgress
from regional.adapters.membership import FederationMembership, Memberships
from regional.adapters.secrets import SecretSource
from regional.config import Config
from regional.data_plane import DataPlane
from regional.domain.pool.run_store import staged_ranks
from regional.domain.rows import DONE, LENDING, RUN, SHARD, SINGLETON_KEY
from regional.domain.runs.run import RegionRank
from regional.server.agent.sessions import AgentSessions
from regional.server.debug import DebugServicer
from regional.server.links.forwarder import LinkForwarder
from regional.server.links.routes import LinkRoutes
from regional.server.run_calls import RunCallForwarder
from regional.server.secrets import SecretServicer
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.server import Server
from serverlib.rpc.tunnels import DialBacks, Tunnels
from serverlib.runtime.commit_loop import CommitLoop

_decode_run = decoder(RegionRank)


class TaskAccess:
    """The services, and the handlers of the federation's `DialBack` and `DeleteData`."""

    def __init__(
        self,
        config: Config,
        commit_loop: CommitLoop,
        nodes: AgentSessions,
        memberships: Memberships,
        data: DataPlane,
        trail: AuditTrail,
        clock: Clock,
    ) -> None:
        self._commit_loop = commit_loop
        own = memberships.own
        ciphertexts = data.ciphertexts
        source = SecretSource(ciphertexts, memberships)
        self._secrets = SecretServicer(self.staged_ranks, source.values, ciphertexts)
        egress = RegionEgress(commit_loop, config.jurisdiction, clock)
        tunnels = Tunnels(nodes.send_now, Reason.NODE_UNREACHABLE)
        self._routes = LinkRoutes(own.stubs.debug, own.peers.gateways)
        links = LinkForwarder(
            config.region,
            self._ranks_of,
            self._rank,
            self._closed_rank,
            egress.check_link,
            tunnels,
            self._routes,
            data.link_traffic,
            commit_loop.post,
        )
        run_calls = RunCallForwarder(config, self.ranks, tunnels, memberships)
        self._debug = DebugServicer(
            self.ranks, self._lending, egress.check_reader, tunnels, trail, links, run_calls
        )
        self.deleter = Deleter(
            config.region,
            config.store_url,
            commit_loop,
            data.tasks,
            data.logs,
            data.payloads,
            ciphertexts,
            data.copies,
            nodes.send_now,
        )

    def add_to(self, server: Server) -> None:
        """Add the services to the pool's server or the gateway. Their tables select the methods."""
        add_SecretServiceServicer_to_server(self._secrets, server)
        add_DebugServiceServicer_to_server(self._debug, server)

    def dial_backs(self, membership: FederationMembership) -> DialBacks:
        """Return the server of the debug sessions that a federation relays. The caller stops it."""
        # Links stay within the own federation.
        serve = self._debug.serve if membership.federation else self._debug.serve_relayed
        return DialBacks(membership.stubs.debug, serve)

    async def stop(self) -> None:
        """Close the routes of links."""
        await self._routes.stop()

    def ranks(self, task: str, n: int) -> Iterable[RegionRank]:
        """Return the ranks of an open run."""
        return (rank for rank in self._ranks_of(task) if rank.token.epoch.n == n)

    def staged_ranks(self, task: str, n: int) -> Iterable[RegionRank]:
        """Return the ranks of an open run or of a preparation."""
        ranks = staged_ranks(self._commit_loop.runtime.view.values)
        return (rank for rank in ranks if rank.task == task and rank.token.epoch.n == n)

    def _ranks_of(self, task: str) -> Iterable[RegionRank]:
        runs = self._commit_loop.runtime.view.values(RUN)
        return (run for run in runs if isinstance(run, RegionRank) and run.task == task)

    def _rank(self, key: str) -> RegionRank | None:
        run = self._commit_loop.runtime.view.get(RUN, key)
        return run if isinstance(run, RegionRank) else None

    async def _closed_rank(self, key: str) -> RegionRank | None:
        body = await self._commit_loop.store.get(SHARD, DONE, key)
        return None if body is None else _decode_run(body)

    def _lending(self) -> Lending:
        policy = self._commit_loop.runtime.view.get(LENDING, SINGLETON_KEY)
        return policy if isinstance(policy, Lending) else Lending()
