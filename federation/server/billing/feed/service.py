"""The federation's FeedService (docs/billing/billing-systems.md)."""

from collections.abc import AsyncIterator, Callable

from federation.domain.membership.registry import region_not_found
from federation.server.billing.feed.reader import FeedReader
from federation.server.billing.feed.tables import FEDERATION_FEED, payer_feed, region_feed
from federation.server.billing.metering.billing import Billing
from federation.server.billing.metering.logs import LogCatalog
from federation.server.billing.metering.service import readable_payer
from intertie.api.metering.v1 import feed_service_pb2 as pb
from intertie.api.metering.v1 import feed_service_pb2_grpc as pb_grpc
from intertie.errors import Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from serverlib.rpc.call import Context, caller
from serverlib.rpc.layers.authorization import denied


class FeedServicer(pb_grpc.FeedServiceServicer):
    """Implements FeedService. `check_payer` raises NOT_FOUND for an unknown payer.

    `payer_of` returns the account that pays for a project.
    """

    def __init__(
        self,
        billing: Billing,
        origins: LogCatalog,
        check_payer: Callable[[str, Identity], None],
        payer_of: Callable[[str], str],
    ) -> None:
        self._billing = billing
        self._origins = origins
        self._check_payer = check_payer
        self._payer_of = payer_of

    async def ReadFeed(
        self, request: pb.ReadFeedRequest, context: Context
    ) -> AsyncIterator[pb.ReadFeedResponse]:
        feed = self._select(request, caller())
        await self._billing.catch_up()
        # A misspelled payer must not look like one without usage. After a restore, the store may
        # lack a payer that has entries, or whose reader must learn that they are lost.
        if request.payer and not request.cursor:
            _, size = await self._billing.feed.tables.bounds(feed)
            if not size:
                self._check_payer(request.payer, caller())
        await self._check_is_payer(feed, request.cursor, caller())
        reader = FeedReader(self._billing.feed, self._billing.issuer, feed)
        async for envelope, cursor in reader.pages(
            request.cursor,
            follow=request.follow,
            skip_expired=request.skip_expired,
            accept_void=request.accept_void,
        ):
            yield pb.ReadFeedResponse(envelope=envelope, cursor=cursor)

    async def _check_is_payer(self, feed: str, cursor: str, identity: Identity) -> None:
        """Refuse to show a project an empty feed, if its charges go to another account."""
        if identity.role is not Role.PROJECT or not identity.project or cursor:
            return
        payer = self._payer_of(identity.project)
        _, size = await self._billing.feed.tables.bounds(feed)
        if payer != identity.project and not size:
            raise error(
                Reason.PERMISSION_DENIED,
                f"The account {payer} pays for the project {identity.project}, so the charges are "
                "in that account's feed.",
                remedy=f"Read it with the role billing-reader and --payer {payer}. For the "
                "project's own usage, run: intertie bill usage",
            )

    def _select(self, request: pb.ReadFeedRequest, identity: Identity) -> str:
        """Return the name of the requested feed, if the caller may read it."""
        if request.payer and request.region:
            raise invalid("region", "cannot be combined with a payer", remedy="Give one of them.")
        if identity.role is Role.OPERATOR:
            assert identity.region is not None, "an operator belongs to a region"
            if request.payer or request.region not in ("", identity.region):
                raise denied(f"{identity} may read only the sales of {identity.region}.")
            return region_feed(identity.region)
        if identity.role is Role.PROJECT and request.region:
            raise denied(f"{identity} may read only its own charges, not a region's sales.")
        if identity.role is Role.PROJECT or request.payer:
            return payer_feed(readable_payer(request.payer, identity, self._origins))
        if not request.region:
            return FEDERATION_FEED
        if request.region not in self._origins.regions:
            raise region_not_found(request.region[:80], self._origins.regions)
        return region_feed(request.region)
