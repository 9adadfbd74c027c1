"""`intertie bill tariff ...`: validate, publish, show and compare tariffs."""

from base64 import b64encode
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Any

import typer

from intertie.base import lookup
from intertie.base.text_input import read_bytes
from intertie.billing.metering.grant import RateTerms, resources_of
from intertie.billing.pricing.prices import PriceList
from intertie.billing.pricing.schedule import WEEK_MINUTES
from intertie.cli.clients import call_api, open_client, run
from intertie.cli.name_warnings import confirm_warnings
from intertie.cli.options import Format, Output, Yes, confirm
from intertie.cli.printing import (
    print_fields,
    print_lines,
    print_notice,
    print_structured,
    print_table,
)
from intertie.errors import IntertieError, Reason, invalid
from intertie.formats.specfile import load_spec
from intertie.formats.tariff_file import METER_NAMES, parse_tariff, week_time
from intertie.model.meters import DEVICE_METER, EGRESS_METER, METERS
from intertie.model.money import Money
from intertie.model.spec import TaskSpec
from intertie.model.units import HOUR_MS
from intertie.model.validate import resource_requests
from intertie.model.variants import variant_name, variant_specs
from intertie.rules.capability.devices import find_data_sheet
from intertie.sdk.metering.client import PublishedPrices
from intertie.sdk.metering.grants import parse_keys, read_keys
from intertie.sdk.metering.successions import saved_successions
from intertie.sdk.unmatched import device_models, unmatched_rates

app = typer.Typer(no_args_is_help=True, help="Validate, publish and compare tariffs.")

_File = Annotated[
    Path, typer.Argument(metavar="FILE", exists=True, dir_okay=False, help="A tariff in YAML.")
]


def _show_file(file: Path, output: Format) -> None:
    tariff = parse_tariff(read_bytes(file), str(file))
    if output.is_structured:
        print_structured(tariff.to_fields(), output)
        return
    _print_rates([(tariff, "-")])
    _print_terms(tariff)
    print_notice(f"{file} is valid.")


@app.command()
def publish(
    ctx: typer.Context,
    file: _File,
    region: Annotated[
        str,
        typer.Option(help="Default: an operator's own region, or else the federation's default."),
    ] = "",
    yes: Yes = False,
    output: Output = Format.TABLE,
) -> None:
    """Publish a price list. For tasks submitted earlier, higher prices apply only after 30 days.

    It shows the price of each device model. A rate that matches no device needs confirmation, as
    does a price that rises or falls more than threefold.

    Example: intertie bill tariff publish frankfurt.yaml
    """
    data = read_bytes(file)
    tariff = parse_tariff(data, str(file))
    models = call_api(open_client(ctx), lambda client: device_models(client, region))
    for model in models:
        print_notice(f"{model}: {_device_price(tariff, model)} per hour")
    confirm_warnings(unmatched_rates(tariff, models), f"Publish {tariff.version}?", yes=yes)

    def send(*, is_confirmed: bool) -> PublishedPrices:
        return call_api(
            open_client(ctx),
            lambda client: client.metering.publish_tariff(
                data, region, allow_large_change=is_confirmed
            ),
        )

    try:
        published = send(is_confirmed=yes)
    except IntertieError as exc:
        if exc.reason is not Reason.CONSENT_REQUIRED:
            raise
        confirm(f"{exc.message} Publish {tariff.version}?", yes=False)
        published = send(is_confirmed=True)
    if output.is_structured:
        print_structured(_json(tariff, published), output)
    else:
        print_lines([f"tariff {tariff.version} is in force (regions: {_regions(published)})"])


@app.command()
def show(
    ctx: typer.Context,
    version: Annotated[
        str,
        typer.Argument(
            metavar="[TARIFF]", help="A file or a version. Default: all current tariffs."
        ),
    ] = "",
    grant_keys: Annotated[
        Path | None,
        typer.Option("--grant-keys", metavar="FILE", help="File of trusted signing keys."),
    ] = None,
    output: Output = Format.TABLE,
) -> None:
    """Show the tariffs of the federation and its regions, and verify their signatures.

    A file is checked offline for gaps, overlaps and mixed currencies.

    Example: intertie bill tariff show frankfurt-1
    """
    if _is_file(version):
        if grant_keys:
            raise invalid("--grant-keys", "does not apply to a file, which has no signature")
        _show_file(Path(version), output)
        return
    tariffs = _fetch(ctx, version, grant_keys)
    if grant_keys is None:
        print_notice(
            "the signing keys came from the federation; to use your own, pass --grant-keys."
        )
    if output.is_structured:
        print_structured({"prices": [_json(*each) for each in tariffs]}, output)
    elif output is Format.NAME:
        print_lines(tariff.version for tariff, _ in tariffs)
    else:
        _print_rates((tariff, _regions(published)) for tariff, published in tariffs)
        for tariff, _ in tariffs if version or output is Format.WIDE else ():
            _print_terms(tariff)


@app.command()
def compare(
    ctx: typer.Context,
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="[TARIFF]...", help="Files or versions. Default: current tariffs."),
    ] = None,
    task: Annotated[Path | None, typer.Option(help="A task file to price.")] = None,
    output: Output = Format.TABLE,
) -> None:
    """Compare tariffs side by side. A range goes from the cheapest period to the most expensive.

    Example: intertie bill tariff compare frankfurt.yaml oregon.yaml --task task.yaml
    """
    tariffs: list[PriceList] = []
    for name in names or [""]:
        if _is_file(name):
            tariffs.append(parse_tariff(read_bytes(Path(name)), name))
        else:
            tariffs += [tariff for tariff, _ in _fetch(ctx, name, None)]
    if len({tariff.currency for tariff in tariffs if tariff.meters}) > 1:
        found = ", ".join(f"{tariff.version} is in {tariff.currency}" for tariff in tariffs)
        raise invalid("currency", f"{found}. Compare tariffs in one currency: none is converted")
    spec = load_spec(task) if task else None
    columns = [dict(_column(tariff, tariffs, spec)) for tariff in tariffs]
    if output.is_structured:
        named = [{"version": t.version} | c for t, c in zip(tariffs, columns, strict=True)]
        print_structured({"tariffs": named}, output)
    else:
        rows = [[label, *(column[label] for column in columns)] for label in columns[0]]
        print_table(["", *(tariff.version for tariff in tariffs)], rows)


def _is_file(name: str) -> bool:
    """Return whether an argument names a file, and not the version of a published tariff."""
    if lookup.exists(Path(name)) and not lookup.is_dir(Path(name)):
        return True
    if "/" in name or name.endswith((".yaml", ".yml", ".json")):
        raise invalid("TARIFF", f"there is no file {name}")
    return False


def _column(
    tariff: PriceList, tariffs: list[PriceList], spec: TaskSpec | None
) -> Iterator[tuple[str, str]]:
    """Yield a tariff's price of everything that any of `tariffs` prices, and of a task."""
    periods = range(len(tariff.schedule.names))

    for name, meter in METER_NAMES.items():
        rules = (rule for each in tariffs for rule in each.all_rules if rule.meter == meter)
        for conditions, rule in {tuple(r.conditions.values()): r for r in rules}.items():
            terms = RateTerms(priority=rule.priority or "normal", shared=rule.device == "fraction")
            skus = (tariff.sku(meter, tariff.model_of(rule.model), terms, at) for at in periods)
            label = f"{' '.join((name, *conditions))}, per {METERS[meter].pricing_unit}"
            yield label, _price_range(tariff, (int(sku.price.scaleb(9)) for sku in skus))
    yield from _terms(tariff).items()
    if spec is None:
        return
    for index, each in enumerate(variant_specs(spec)):
        label = f"variant {variant_name(spec, index)}" if spec.run.variants else "the task"
        hourly = _hourly_nanos(each, tariff, periods)
        yield f"{label}, per hour", _price_range(tariff, hourly)
        if each.estimate and (run_ms := each.estimate.duration):
            yield (
                f"{label}, in total",
                _price_range(tariff, (n * run_ms // HOUR_MS for n in hourly)),
            )


def _price_range(tariff: PriceList, nanos: Iterable[int]) -> str:
    amounts = [str(Money.of_nanos(tariff.currency, each)) for each in sorted(nanos)]
    return " to ".join(dict.fromkeys((amounts[0], amounts[-1])))


def _device_price(tariff: PriceList, model: str) -> str:
    """Return the price of a whole device at normal priority."""
    periods = range(len(tariff.schedule.names))
    skus = (tariff.sku(DEVICE_METER, tariff.model_of(model), RateTerms(), at) for at in periods)
    return _price_range(tariff, (int(sku.price.scaleb(9)) for sku in skus))


def _hourly_nanos(spec: TaskSpec, tariff: PriceList, periods: range) -> list[int]:
    request = resource_requests(spec)[0]
    sheets = [find_data_sheet(model) for model in request.device_models]
    resources = resources_of(request, min((int(s.tflops) if s else 0 for s in sheets), default=0))
    resources |= tariff.caps(request)
    resources.pop(EGRESS_METER, None)
    models = tuple(map(tariff.model_of, request.device_models)) or ("", *tariff.models)
    terms = RateTerms(models, spec.priority.value, bool(request.sharing))
    return [tariff.hourly_nanos(resources, terms, period) for period in periods]


def _fetch(
    ctx: typer.Context, version: str, grant_keys: Path | None
) -> list[tuple[PriceList, PublishedPrices]]:
    async def call() -> list[tuple[PriceList, PublishedPrices]]:
        async with open_client(ctx) as client:
            published = await client.metering.price_lists(version)
            if grant_keys:
                successions = await client.metering.successions(
                    saved_successions(grant_keys.parent)
                )
                keys = successions.statement_keys(read_keys(grant_keys))
            else:
                keys = parse_keys(await client.metering.grant_keys(), "grant keys")
            return [(each.open(keys), each) for each in published]

    return run(call())


def _regions(published: PublishedPrices) -> str:
    explicit = ", ".join(published.regions)
    if published.common:
        return f"{explicit}, all others" if explicit else "all"
    return explicit or "none (superseded)"


def _print_rates(tariffs: Iterable[tuple[PriceList, str]]) -> None:
    rows = []
    for tariff, regions in tariffs:
        if not tariff.meters:
            rows.append([tariff.version, regions, "all meters are free", "", "", ""])
        for rule in tariff.all_rules:
            for period, nanos in zip(tariff.schedule.names, rule.nanos, strict=False):
                when = [*rule.conditions.values(), *[period] * (len(rule.nanos) > 1)]
                price, unit = (
                    Money.of_nanos(tariff.currency, nanos),
                    METERS[rule.meter].pricing_unit,
                )
                rows.append(
                    [tariff.version, regions, rule.meter, str(price), unit, ", ".join(when)]
                )
    print_table(["VERSION", "REGIONS", "METER", "PRICE", "UNIT", "WHEN"], rows)


def _terms(tariff: PriceList) -> dict[str, str]:
    grid = " to ".join(f"{mg / 1000:g}" for mg in sorted(set(tariff.grid_mg_per_kwh)))
    cap = tariff.max_egress_gib_per_hour
    return {
        "reclaim credit": f"{tariff.reclaim_credit_percent}%",
        "hardware credit": f"{tariff.hardware_credit_percent}%",
        "egress cap": f"{cap} GiB per node-hour" if cap else "-",
        "grid factor": f"{grid} g CO2e/kWh" if grid else "-",
    }


def _print_terms(tariff: PriceList) -> None:
    schedule, fields = tariff.schedule, [("version", tariff.version), *_terms(tariff).items()]
    if len(schedule.names) > 1:
        fields.append(("time zone", schedule.time_zone))
        spans = zip(pairwise((*schedule.starts, WEEK_MINUTES)), schedule.periods, strict=True)
        fields += [(schedule.names[p], f"{week_time(a)} to {week_time(b)}") for (a, b), p in spans]
    print_lines([""])
    print_fields(fields)


def _json(tariff: PriceList, published: PublishedPrices) -> dict[str, Any]:
    return {
        "list": tariff.to_fields(),
        "common": published.common,
        "regions": list(published.regions),
        "envelope": b64encode(published.envelope).decode(),
    }
