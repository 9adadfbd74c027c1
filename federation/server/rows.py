"""The row kinds of the federation's core: how each is decoded, and which are not cached."""

from collections.abc import Callable, Mapping

from federation.domain.billing.accounts import ACCOUNT, SPENDING
from federation.domain.billing.funds import HOLD, Hold
from federation.domain.billing.ledger import (
    RESERVATION,
    SETTLEMENT,
    SPENT,
    RunTimeReservation,
    Spent,
)
from federation.domain.billing.price_changes import (
    ANNOUNCED,
    PUBLISHED,
    AnnouncedPrices,
    PublishedTariff,
)
from federation.domain.copies.queues import COPY_QUEUE, CopyQueue
from federation.domain.copies.unlisted import UNLISTED, UnlistedTask
from federation.domain.deletions import DELETION, SECRET, Deletion
from federation.domain.members import MEMBER
from federation.domain.membership.registry import RegionRecord
from federation.domain.notifications.outbox import (
    REPORTED,
    SUBSCRIPTION,
    ReportedProblems,
    Subscription,
)
from federation.domain.regions.drains import DRAIN, RegionDrain
from federation.domain.restore.generation import GENERATION, Generation
from federation.domain.routing.decisions import DECISION
from federation.domain.routing.history import HistoryRecord
from federation.domain.routing.history_writer import HISTORY
from federation.domain.rows import CATALOG, DONE, GRANT, INDEX, LIVE, PROJECT, REGION, SERVICE, SPEC
from federation.domain.services.scaling.store import LOAD_DAY, SCALER, LoadDay, ScalerRecord
from federation.server.catalog_reader import decode_task
from federation.server.task.reader import decode_spec
from intertie.base.codec import decoder
from intertie.model.account import BillingAccount, Spending
from intertie.model.members import ProjectMember
from intertie.model.project import Project
from intertie.model.secrets import StoredSecret
from intertie.model.services import Service

UNCACHED_KINDS = frozenset(
    {CATALOG, COPY_QUEUE, UNLISTED}
    | {DONE, INDEX, GRANT, SECRET, DECISION, HISTORY, RESERVATION, SETTLEMENT, SPENT}
)
"""Row kinds that are written to the store but not cached in memory."""
DECODERS: Mapping[str, Callable[[bytes], object]] = {
    LIVE: decode_task,
    COPY_QUEUE: decoder(CopyQueue),
    UNLISTED: decoder(UnlistedTask),
    SPEC: decode_spec,
    REGION: decoder(RegionRecord),
    DELETION: decoder(Deletion),
    SECRET: decoder(StoredSecret),
    DRAIN: decoder(RegionDrain),
    PROJECT: decoder(Project),
    ACCOUNT: decoder(BillingAccount),
    SPENDING: decoder(Spending),
    MEMBER: decoder(ProjectMember),
    HOLD: decoder(Hold),
    SERVICE: decoder(Service),
    SCALER: decoder(ScalerRecord),
    LOAD_DAY: decoder(LoadDay),
    HISTORY: decoder(HistoryRecord),
    GENERATION: decoder(Generation),
    RESERVATION: decoder(RunTimeReservation),
    SPENT: decoder(Spent),
    ANNOUNCED: decoder(AnnouncedPrices),
    PUBLISHED: decoder(PublishedTariff),
    SUBSCRIPTION: decoder(Subscription),
    REPORTED: decoder(ReportedProblems),
}
