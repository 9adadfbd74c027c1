"""Validate usage adjustments and apply them to the billed totals of a run.

Log verifiers check that the net total of each grant and meter is between 0 and its cap
(`intertie.billing.metering.audit`). An adjustment that would fail this check is rejected.
"""

from collections.abc import Mapping
from typing import Any

from intertie.errors import IntertieError, invalid
from intertie.model.meters import METERS
from regional.domain.runs.run import RegionRank
from regional.domain.runs.usage import billing_limits


def adjustment_error(
    run: RegionRank, original: Mapping[str, Any], quantity: int, now_ms: int
) -> IntertieError | None:
    """Return why the record `original` cannot be adjusted by `quantity`, or None if it can."""
    meter, recorded = original["meter"], original["quantity"]
    if recorded + quantity < 0:
        return invalid(
            "quantity",
            f"{quantity} subtracts more than the recorded quantity of {recorded}",
            remedy="Correct each record separately.",
        )
    if not _is_billed(run, meter):
        return None
    after, cap = (
        run.billing.billed.get(meter, 0) + quantity,
        billing_limits(run, now_ms).get(meter, 0),
    )
    if after < 0:
        return invalid(
            "quantity",
            f"{quantity} leaves {after} of {meter} billed for {run.key}",
            remedy=f"Subtract at most {run.billing.billed.get(meter, 0)}.",
        )
    if quantity > 0 and after > cap:
        return invalid(
            "quantity",
            (
                f"{quantity} raises {meter} to {after} for {run.key}, but its grant allows {cap} "
                "(the requested resources times the duration of the run)"
            ),
            remedy=f"Add at most {max(0, cap - run.billing.billed.get(meter, 0))}.",
        )
    return None


def apply_adjustment(run: RegionRank, meter: str, quantity: int) -> RegionRank:
    """Return the run with its total adjusted, or the same object if the meter is not billed."""
    if not _is_billed(run, meter):
        return run
    after = run.billing.billed.get(meter, 0) + quantity
    assert after >= 0, f"the total of {meter} would be negative: {after}"
    return run.with_billing(billed={**run.billing.billed, meter: after}).revised()


def _is_billed(run: RegionRank, meter: str) -> bool:
    return not run.native and METERS[meter].billable
