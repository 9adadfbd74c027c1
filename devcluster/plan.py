"""The plan file of `intertie dev up --regions FILE`: regions, locations and round-trip times.

federation = "north"                  # the region where the replicas are located
policy = "policy.yaml"                # optional residency policy, relative to this file

[readers]                             # where users read logs and outputs; by default
demo = "DE/DE-HH"                     # demo and admin/dev are located with the replicas

[[region]]
id = "north"
jurisdiction = "DE/DE-HH/port"
place = "Hamburg"
coordinates = [53.55, 9.99]           # latitude, longitude in degrees
agents = 2
sites = ["DE/DE-HH/port/hall-1"]      # more specific jurisdictions for the first agents
gateway = true                        # false: its data passes through the federation
later = false                         # true: it joins the running cluster with a token
prices = {device_hour = "1.20", core_hour = "0.04", gib_hour = "0.005"}
                                      # in EUR; defaults to the federation's prices

[[rtt]]
between = ["north", "south"]
ms = 12.5                             # round trip; half in each direction
jitter_ms = 0.5                       # maximum extra delay in each direction
source = "where the figure comes from"
"""

import re
from collections.abc import Mapping
from decimal import Decimal
from itertools import combinations
from pathlib import Path
from typing import Annotated, Self

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    ValidationError,
    model_validator,
)

from intertie.base.text_input import read_start
from intertie.billing.pricing.prices import DEFAULT_CREDIT_PERCENT, PriceList
from intertie.errors import IntertieError, Reason, error
from intertie.formats.policy_file import load_policy
from intertie.formats.toml_file import parse_toml, toml_place
from intertie.model.grid import MAX_G_PER_KWH, MAX_PUE
from intertie.model.jurisdiction import covers, path_error
from intertie.model.lookalikes import with_lookalike_hint
from intertie.model.money import Money, parse_price
from serverlib.config import RegionId

RESERVED = frozenset(
    {"etcd", "postgres", "renewal", "federation", "region", "delay", "ca", "identities", "joined"}
)
NUMBERED = re.compile(r"(etcd|federation)-\d+")
"""Process names of additional etcd members and replicas."""
MAX_REGIONS = 32
MAX_RTT_MS = 2_000.0
MINOR_DIGITS = 6
CURRENCY = "EUR"
"""The currency of all prices in a development cluster."""


def _path(text: str) -> str:
    if problem := path_error(text):
        raise ValueError(problem)
    return text


def _price(value: object) -> str:
    """Accept a number of TOML too. A float with up to 15 digits prints as it was typed."""
    text = f"{Decimal(repr(value)):f}" if isinstance(value, float) else str(value)
    try:
        nanos = parse_price(text, "price", CURRENCY)
    except IntertieError as exc:
        raise ValueError(exc.fields[0].description) from None
    return text if text[-1].isdigit() else Money.of_nanos(CURRENCY, nanos).text(2).split()[0]


Price = Annotated[str, BeforeValidator(_price)]


class _Strict(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True)


class PricesPlan(_Strict):
    """A region's hourly prices for allocated resources, in `CURRENCY`."""

    device_hour: Price
    core_hour: Price
    gib_hour: Price

    def to_price_list(self, version: str) -> PriceList:
        """Convert to a price list, with enough decimals to bill runs of a few seconds."""
        rates = {
            "accelerator.held_device_ms": Money.parse(CURRENCY, self.device_hour),
            "cpu.held_core_ms": Money.parse(CURRENCY, self.core_hour),
            "mem.held_mib_ms": Money.parse(CURRENCY, self.gib_hour),
        }
        return PriceList(
            version,
            CURRENCY,
            MINOR_DIGITS,
            rates,
            reclaim_credit_percent=DEFAULT_CREDIT_PERCENT,
            hardware_credit_percent=DEFAULT_CREDIT_PERCENT,
        )


class GridPlan(_Strict):
    """The first content of a region's grid feed."""

    g_per_kwh: float = Field(gt=0, le=MAX_G_PER_KWH)
    pue: float = Field(default=1.0, ge=1, le=MAX_PUE)


class RegionPlan(_Strict):
    """A region in the plan file."""

    id: RegionId
    jurisdiction: Annotated[str, AfterValidator(_path)]
    place: str = ""
    coordinates: tuple[
        Annotated[float, Field(ge=-90, le=90)], Annotated[float, Field(ge=-180, le=180)]
    ]
    agents: int = Field(default=2, ge=1, le=50)
    sites: tuple[Annotated[str, AfterValidator(_path)], ...] = ()
    gateway: bool = True
    later: bool = False
    prices: PricesPlan | None = None
    grid: GridPlan | None = None

    @model_validator(mode="after")
    def _check_sites(self) -> Self:
        if len(self.sites) > self.agents:
            raise ValueError(f"{len(self.sites)} sites for {self.agents} agents")
        for site in self.sites:
            if not covers(self.jurisdiction, site):
                raise ValueError(f"site {site} is not within {self.jurisdiction}")
        return self

    def site(self, number: int) -> str:
        """Return the jurisdiction of the agent with this zero-based index."""
        return self.sites[number] if number < len(self.sites) else self.jurisdiction


class RttPlan(_Strict):
    """The round trip between two regions."""

    between: tuple[str, str]
    ms: float = Field(ge=0, le=MAX_RTT_MS, allow_inf_nan=False)
    jitter_ms: float = Field(default=0, ge=0, le=MAX_RTT_MS, allow_inf_nan=False)
    source: str = Field(min_length=1, description="Where the figure comes from.")


class ClusterPlan(_Strict):
    """The contents of a plan file."""

    federation: str
    policy: Path | None = None
    readers: dict[str, Annotated[str, AfterValidator(_path)]] = Field(default_factory=dict)
    region: tuple[RegionPlan, ...] = Field(min_length=1, max_length=MAX_REGIONS)
    rtt: tuple[RttPlan, ...] = ()

    @model_validator(mode="after")
    def _check_names(self) -> Self:
        ids = [region.id for region in self.region]
        if len(set(ids)) < len(ids):
            raise ValueError("two regions have the same id")
        if taken := {id_ for id_ in ids if id_ in RESERVED or NUMBERED.fullmatch(id_)}:
            raise ValueError(f"{', '.join(sorted(taken))}: this name is reserved")
        if self.federation not in ids:
            raise ValueError(f"federation: {self.federation} is not one of {', '.join(ids)}")
        if self.federation in {region.id for region in self.region if region.later}:
            raise ValueError(
                f"federation: {self.federation} hosts the replicas, so it cannot join later"
            )
        pairs = [frozenset(rtt.between) for rtt in self.rtt]
        for rtt in self.rtt:
            if not set(rtt.between) <= set(ids) or rtt.between[0] == rtt.between[1]:
                raise ValueError(f"rtt: {rtt.between} is not a pair of regions")
        if len(set(pairs)) < len(pairs):
            raise ValueError("rtt: a pair is given twice")
        return self

    def round_trips(self) -> Mapping[tuple[str, str], RttPlan]:
        """Return the configured round trips by pair, in region order."""
        by_pair = {frozenset(rtt.between): rtt for rtt in self.rtt}
        ids = [region.id for region in self.region]
        pairs = combinations(ids, 2)
        return {pair: by_pair[frozenset(pair)] for pair in pairs if frozenset(pair) in by_pair}


def read_plan(path: Path) -> ClusterPlan:
    """Read and validate a plan file and the policy file that it refers to.

    Raises:
        IntertieError: CONFIG_INVALID with the field name, or an error from `load_policy`.
    """
    try:
        text, values = parse_toml(read_start(path), str(path))
        plan = ClusterPlan.model_validate(values)
    except OSError as exc:
        raise _invalid(str(path), str(exc.strerror).lower()) from None
    except ValidationError as exc:
        first = exc.errors()[0]
        field = ".".join(str(part) for part in first["loc"])
        problem = first["msg"].removeprefix("Value error, ")
        if isinstance(first["input"], str):
            problem = with_lookalike_hint(problem, first["input"])
        place = toml_place(str(path), text, first["loc"])
        raise _invalid(place, f"{field}: {problem}" if field else problem) from None
    if plan.policy is None:
        return plan
    policy_path = path.parent / plan.policy
    load_policy(policy_path)
    return plan.model_copy(update={"policy": policy_path})


def _invalid(place: str, why: str) -> IntertieError:
    return error(
        Reason.CONFIG_INVALID,
        f"{place}: {why}.",
        remedy="Fix the file. examples/regions.toml is an example.",
    )
