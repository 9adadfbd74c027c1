"""Publish tariffs, and serve them with the regions in which each applies."""

import asyncio
from collections.abc import Callable

from federation.domain.billing.ceiling import CAPPED_PREFIX, NO_CEILING, PriceCeiling
from federation.domain.events import PublishTariff
from federation.domain.routing.price_comparison import large_change
from federation.domain.routing.prices import NO_PRICES, Prices
from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.pricing.prices import SignedPrices, sign_prices
from intertie.errors import Reason, error, invalid
from intertie.formats.tariff_file import parse_tariff
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from serverlib.runtime.commit_loop import CommitLoop


class PriceLists:
    """Implements GetPriceLists and PublishTariff.

    Args:
        all_versions: Every tariff that was ever used, by version. Published ones are added.
        current: Returns the tariffs that apply now.
        commit_loop: Stores a tariff and puts it in force.
        signer: Signs it.
        ceiling: The highest prices that it may have.
    """

    def __init__(
        self,
        all_versions: dict[str, SignedPrices],
        current: Callable[[], Prices],
        commit_loop: CommitLoop,
        signer: StatementSigner,
        ceiling: PriceCeiling = NO_CEILING,
    ) -> None:
        self.all_versions = all_versions
        self._current = current
        self._commit_loop = commit_loop
        self._signer = signer
        self._ceiling = ceiling

    async def publish(
        self, request: pb.PublishTariffRequest, caller: Identity
    ) -> pb.SignedPriceList:
        """Sign a tariff and put it in force. Publishing the same tariff again is harmless.

        Raises:
            IntertieError: INVALID_FIELD for a bad tariff, a reused version, another currency or a
                price above the ceiling; NOT_FOUND for an unknown region; PERMISSION_DENIED for
                another operator's region; CONSENT_REQUIRED for an unconfirmed large change.
        """
        region = request.region
        if caller.role is Role.OPERATOR:
            assert caller.region, "an operator belongs to a region"
            if region not in ("", caller.region):
                raise error(Reason.PERMISSION_DENIED, f"{caller} may price only its own region.")
            region = caller.region
        prices = await asyncio.to_thread(parse_tariff, request.tariff, "tariff")
        self._current().check_currency(prices)
        self._ceiling.check(prices)
        if prices.version.startswith(CAPPED_PREFIX):
            raise invalid("version", f"must not start with {CAPPED_PREFIX}. Choose another version")
        before = self._current().by_region.get(region, self._current().common)
        if (
            before != NO_PRICES
            and not request.allow_large_change
            and (change := await asyncio.to_thread(large_change, before, prices))
        ):
            remedy = "Check the prices, or confirm them with allow_large_change."
            raise error(Reason.CONSENT_REQUIRED, change, remedy=remedy)
        # A grant can cite the version as soon as the commit succeeds, even if this call fails.
        signed = self.all_versions.setdefault(prices.version, sign_prices(prices, self._signer))
        if not signed.prices.has_same_terms(prices):
            raise invalid("version", f"{prices.version} has other prices. Choose a new version")
        await self._commit_loop.call(
            lambda id_: PublishTariff(correlation_id=id_, region=region, signed=signed)
        )
        return self.to_pb(prices.version)[0]

    def to_pb(self, version: str) -> list[pb.SignedPriceList]:
        """Return one list or, if `version` is empty, all current lists with the default first.

        Raises:
            IntertieError: NOT_FOUND for an unknown version.
        """
        if version and version not in self.all_versions:
            raise error(
                Reason.NOT_FOUND,
                f"There is no price list {version[:80]!r}.",
                remedy="Omit the version to see the current lists.",
            )
        current, regions = self._current(), dict[str, list[str]]()
        for region, own in sorted(current.by_region.items()):
            regions.setdefault(own.version, []).append(region)
        common = current.common.version
        versions = [version] if version else [common, *sorted(regions.keys() - {common})]
        return [
            pb.SignedPriceList(
                envelope=self._signer.renewed(self.all_versions[each].envelope),
                common=each == common,
                regions=regions.get(each, ()),
            )
            for each in versions
        ]
