"""Serve signed price lists, with the regions in which each applies."""

from collections import defaultdict
from collections.abc import Mapping

from federation.domain.routing.prices import Prices
from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.billing.prices import SignedPrices
from intertie.errors import Reason, error


class PriceLists:
    """Builds the response of GetPriceLists.

    Args:
        all_versions: Every list that was ever used, by version.
        current: The lists that apply now.
    """

    def __init__(self, all_versions: Mapping[str, SignedPrices], current: Prices) -> None:
        self.all_versions = all_versions
        self._current = current
        self._regions: dict[str, list[str]] = defaultdict(list)
        for region, own in sorted(current.by_region.items()):
            self._regions[own.version].append(region)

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
        common = self._current.common.version
        versions = [version] if version else [common, *sorted(self._regions.keys() - {common})]
        return [
            pb.SignedPriceList(
                envelope=self.all_versions[each].envelope,
                common=each == common,
                regions=self._regions.get(each, ()),
            )
            for each in versions
        ]
