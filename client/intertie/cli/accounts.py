"""`intertie bill account`: billing accounts and prepaid packages."""

import re
from decimal import Decimal
from typing import Annotated

import typer

from intertie.base.clock import SystemClock, SystemIds
from intertie.cli.clients import call_api, fetch_all, open_projects
from intertie.cli.options import Format, Output
from intertie.cli.printing import Column, View
from intertie.cli.projects import Why
from intertie.errors import invalid
from intertie.formats.text import format_money, format_time
from intertie.formats.times import parse_time
from intertie.identity.spiffe import Role
from intertie.model.account import (
    COMPUTE_UNITS,
    AccountSettings,
    AccountStatus,
    Package,
    format_amount,
)
from intertie.model.money import parse_money
from intertie.model.units import HOUR_MS
from intertie.sdk.protojson import json_of

app = typer.Typer(no_args_is_help=True, help="Manage billing accounts and prepaid packages.")

Id = Annotated[str, typer.Argument(metavar="ACCOUNT", help="Account ID.")]


def _readable(unit: str, amount: int) -> str:
    if unit == COMPUTE_UNITS:
        return format_amount(unit, amount)
    return format_money(f"{amount}E-9", unit)


def _balances(status: AccountStatus) -> str:
    return ", ".join(
        _readable(unit, amount) + (" (LOW)" if unit in status.account.low_units else "")
        for unit, amount in sorted(status.balances.items())
    )


def _reserved(status: AccountStatus) -> str:
    return ", ".join(_readable(*pair) for pair in sorted(status.reserved.items()))


def _packages(status: AccountStatus) -> str:
    lines = []
    for package in status.account.packages:
        left, bought = status.unused[package.id], package.amount
        verb = "expires" if package.is_valid_at(SystemClock().now().utc_ms) else "expired"
        expiry = f", {verb} {format_time(package.expires_ms)}" if package.expires_ms else ""
        amounts = " of ".join(_readable(package.unit, amount) for amount in (left, bought))
        lines.append(f"{package.id}: {amounts} unused{expiry}")
    return "\n".join(lines)


def _events(status: AccountStatus) -> str:
    return "\n".join(
        f"{format_time(e.at_ms)} {e.reason} {e.message}" for e in status.account.events
    )


ACCOUNTS: View[AccountStatus] = View(
    "accounts",
    [
        Column("ACCOUNT", lambda status: status.account.id),
        Column("NAME", lambda status: status.account.display_name, brief=True),
        Column("BILLING", lambda status: "prepaid" if status.account.is_prepaid else "invoiced"),
        Column("BALANCE", _balances),
        Column("RESERVED", _reserved),
        Column("PROJECTS", lambda status: ", ".join(status.projects), brief=True),
        Column("ADDRESS", lambda status: status.account.address, wide=True, brief=True),
        Column("PACKAGES", _packages, wide=True, brief=True),
        Column("EVENTS", _events, wide=True, brief=True),
    ],
    lambda status: f"accounts/{status.account.id}",
    json_of,
)


@app.command()
def show(
    ctx: typer.Context,
    account: Annotated[
        str, typer.Argument(help="Account ID. Default: all that you may read.")
    ] = "",
    output: Output = Format.TABLE,
) -> None:
    """Show an account's balance, packages and events, or list the accounts.

    A user sees only the one that pays for their project.

    Example: intertie bill account show acme
    """
    projects = open_projects(ctx)
    if account or projects.role is Role.PROJECT:
        ACCOUNTS.print_one(call_api(projects, lambda client: client.account(account)), output)
    else:
        ACCOUNTS.print_list(fetch_all(projects, lambda client: client.accounts()), output)


@app.command(
    "update",
    help="Change an account.\n\nExample: intertie bill account update acme --allow-overage",
)
@app.command(
    "create",
    help="Create an account.\n\nExample: intertie bill account create acme --name 'Acme Ltd'",
)
def set_(
    ctx: typer.Context,
    account: Id,
    name: Annotated[str | None, typer.Option(help="Legal name, for invoices.")] = None,
    address: Annotated[str | None, typer.Option(help="Postal address, for invoices.")] = None,
    allow_overage: Annotated[
        bool | None, typer.Option(help="Keep running when the packages are used up, on invoice.")
    ] = None,
    low_balance_percent: Annotated[
        int | None, typer.Option(min=0, max=99, help="When the balance is low. Default: 10.")
    ] = None,
    reason: Why = "",
    output: Output = Format.TABLE,
) -> None:
    """Create or change an account, depending on the name of the command."""
    create = ctx.command.name == "create"
    settings = AccountSettings(
        display_name=name,
        address=address,
        allow_overage=allow_overage,
        low_balance_percent=low_balance_percent,
    )
    if not create and settings == AccountSettings():
        raise invalid(
            "options", "name no change", remedy="See: intertie bill account update --help"
        )
    status = call_api(
        open_projects(ctx),
        lambda client: client.set_account(account, settings, create=create, reason=reason),
    )
    ACCOUNTS.print_one(status, output)


@app.command("add-package")
def add_package(
    ctx: typer.Context,
    account: Id,
    amount: Annotated[str, typer.Argument(help="Such as '500 EUR' or '1000 CU-hours'.")],
    expires: Annotated[
        str, typer.Option(help="A duration (90d) or a UTC time (2027-01-01). Default: never.")
    ] = "",
    id_: Annotated[
        str, typer.Option("--id", help="Your reference. A repeated command then adds nothing.")
    ] = "",
    reason: Why = "",
    output: Output = Format.TABLE,
) -> None:
    """Add a prepaid package. The account's runs are then limited to its balance.

    For goodwill, use `intertie bill credit`, which does not make the account prepaid.

    Example: intertie bill account add-package acme '500 EUR' --expires 365d --id order-1042
    """
    if hours := re.fullmatch(r"([0-9]{1,12}(?:\.[0-9]{1,5})?) ?CU-hours?", amount):
        unit, size = COMPUTE_UNITS, int(Decimal(hours[1]) * HOUR_MS)
    else:
        money = parse_money(amount, "AMOUNT", "'500 EUR' or '1000 CU-hours'")
        unit, size = money.currency, money.total_nanos
    now_ms = SystemClock().now().utc_ms
    expires_ms = parse_time(expires, "--expires", now_ms, is_future=True) if expires else 0
    package = Package(
        id=id_ or SystemIds().token_hex(6), unit=unit, amount=size, expires_ms=expires_ms
    )
    status = call_api(
        open_projects(ctx), lambda client: client.add_package(account, package, reason)
    )
    ACCOUNTS.print_one(status, output)
