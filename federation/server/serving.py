"""Builds the services of a replica over what they need, and puts them on a gRPC server."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from federation.domain.routing.prices import Prices
from federation.server.blob.rights import Rights
from federation.server.metering.grants import Grants
from federation.server.metering.logs import MeteringLogs, Origins
from federation.server.metering.price_lists import PriceLists
from federation.server.metering.service import MeteringServicer
from federation.server.metering.statements import Statements
from federation.server.policy.book import PolicyBook
from federation.server.policy.egress import Egress
from federation.server.policy.ingress import Ingress
from federation.server.policy.service import PolicyServicer
from federation.server.region.banning import BanNews
from federation.server.region.distances import Distances
from federation.server.region.link_service import FederationSessionServicer
from federation.server.region.links import Links
from federation.server.task.after_failure import AfterFailure
from federation.server.task.changes import Changes
from federation.server.task.checkpoints import Checkpoints
from federation.server.task.files import Files, Relay
from federation.server.task.lists import Lists
from federation.server.task.reads import Tasks
from federation.server.task.service import TaskServicer
from federation.server.task.submit import Submissions
from federation.server.task.watch import Watches
from intertie.api.federation.v1.blob_service_pb2_grpc import add_BlobServiceServicer_to_server
from intertie.api.federation.v1.policy_service_pb2_grpc import add_PolicyServiceServicer_to_server
from intertie.api.federation.v1.session_service_pb2_grpc import (
    add_FederationSessionServiceServicer_to_server,
)
from intertie.api.federation.v1.task_service_pb2_grpc import add_TaskServiceServicer_to_server
from intertie.api.metering.v1.metering_service_pb2_grpc import (
    add_MeteringServiceServicer_to_server,
)
from intertie.billing.prices import SignedPrices
from intertie.blobs.service import BlobServicer
from intertie.blobs.store import BlobStore
from intertie.metering.dsse import StatementSigner
from intertie.metering.log.note import Key
from intertie.model.federation_session import ByteChunk
from intertie.pki.identity import Identity
from intertie.ports import Clock, IdSource
from intertie.runtime.commit_loop import CommitLoop
from intertie.transport.server import Server
from intertie.wire.tokens import Tokens


@dataclass(frozen=True, slots=True, kw_only=True)
class Needs:
    """What the services stand on.

    `answered` takes what regions answer to reads; `principal_of` gives opaque ids of callers.
    """

    pump: CommitLoop
    tasks: Tasks
    clock: Clock
    ids: IdSource
    changes: Changes
    links: Links
    relay: Relay
    answered: Callable[[str, ByteChunk], None]
    blobs: BlobStore
    rights: Rights
    tokens: Tokens
    principal_of: Callable[[Identity], str]
    logs: MeteringLogs
    origins: Origins
    prices: Mapping[str, SignedPrices]
    held_prices: Prices
    signer: StatementSigner
    witness: Key
    replica: str
    generation: int
    trust_domain: str
    book: PolicyBook
    egress: Egress
    ingress: Ingress
    silence_s: float
    distances: Distances
    bans: BanNews


def add_services(server: Server, needs: Needs) -> None:
    """Add the services to a server that has not started yet, but those of regions and joining.

    These are in `server.enrollment.serving`.
    """
    tasks = needs.tasks
    add_TaskServiceServicer_to_server(_tasks(needs, tasks), server)
    add_MeteringServiceServicer_to_server(_metering(needs), server)
    add_BlobServiceServicer_to_server(BlobServicer(needs.blobs, needs.rights), server)
    here = needs.egress.relay
    policies = PolicyServicer(needs.book, needs.pump, needs.tokens, needs.clock, here)
    add_PolicyServiceServicer_to_server(policies, server)
    add_FederationSessionServiceServicer_to_server(
        FederationSessionServicer(
            needs.pump,
            needs.links,
            needs.answered,
            replica=needs.replica,
            generation=needs.generation,
            trust_domain=needs.trust_domain,
            policy=needs.book.update,
            distances=needs.distances,
            bans=needs.bans,
            silence_s=needs.silence_s,
            grant_key=needs.signer.key,
        ),
        server,
    )


def _metering(needs: Needs) -> MeteringServicer:
    lists = {version: signed.prices for version, signed in needs.prices.items()}
    statements = Statements(needs.logs, needs.origins, needs.pump.store, lists, needs.clock)
    grants = Grants(needs.pump.store, needs.signer, needs.clock)
    prices = PriceLists(needs.prices, needs.held_prices)
    return MeteringServicer(
        needs.logs,
        needs.origins,
        statements,
        grants,
        prices,
        needs.signer,
        needs.witness,
        partial(needs.tasks.check_project, what="payer"),
    )


def _tasks(needs: Needs, tasks: Tasks) -> TaskServicer:
    checkpoints = Checkpoints(tasks, needs.relay, needs.egress)
    return TaskServicer(
        needs.pump,
        needs.clock,
        tasks=tasks,
        submissions=Submissions(
            needs.pump, tasks, needs.rights, checkpoints, needs.clock, needs.ids, needs.ingress
        ),
        ingress=needs.ingress,
        after_failure=AfterFailure(needs.pump, tasks, needs.rights, checkpoints),
        checkpoints=checkpoints,
        lists=Lists(tasks, needs.pump.store, needs.tokens),
        watches=Watches(needs.changes, tasks, needs.tokens, needs.clock),
        files=Files(tasks, needs.changes, needs.relay, needs.egress),
        principal_of=needs.principal_of,
    )
