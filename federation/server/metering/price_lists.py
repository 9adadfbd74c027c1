"""The price lists, for whoever pays, is paid, or checks a bill: signed, and where each holds."""

from collections import defaultdict
from collections.abc import Mapping

from federation.domain.routing.prices import Prices
from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.billing.prices import SignedPrices
from intertie.errors import Reason, error


class PriceLists:
    """See the module's text.

    Args:
        known: all that ever held, by version.
        held: those that hold now.
    """

    def __init__(self, known: Mapping[str, SignedPrices], held: Prices) -> None:
        self._known = known
        self._held = held
        self._regions: dict[str, list[str]] = defaultdict(list)
        for region, own in sorted(held.by_region.items()):
            self._regions[own.version].append(region)

    def shown(self, version: str) -> list[pb.SignedPriceList]:
        """One by its version; all that hold now if that is empty, the common one first.

        Raises:
            IntertieError: NOT_FOUND.
        """
        if version and version not in self._known:
            raise error(
                Reason.NOT_FOUND,
                f"There never was a price list {version[:80]!r}.",
                remedy="Leave the version out to see those that hold now.",
            )
        common = self._held.common.version
        wanted = [version] if version else [common, *sorted(self._regions.keys() - {common})]
        return [
            pb.SignedPriceList(
                envelope=self._known[each].envelope,
                common=each == common,
                regions=self._regions.get(each, ()),
            )
            for each in wanted
        ]
