"""`intertie ui`: open the web console."""

import sys
import webbrowser
from dataclasses import replace
from typing import Annotated
from urllib.parse import urlsplit

import typer

from intertie.cli.clients import (
    RETRY_S,
    open_admin,
    open_pool,
    region_of,
    run,
    selected_context,
)
from intertie.cli.options import Format, Output
from intertie.cli.printing import print_lines, print_notice, print_structured
from intertie.errors import IntertieError
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.sdk.connection import Timeouts
from intertie.sdk.contexts import load_contexts
from intertie.sdk.membership.admin import AdminClient


def ui(
    ctx: typer.Context,
    pool: Annotated[
        bool, typer.Option("--pool", help="Open only the console of the context's region.")
    ] = False,
    browser: Annotated[bool, typer.Option(help="Open the link in your browser.")] = True,
    output: Output = Format.TABLE,
) -> None:
    """Open the web console with your current identity.

    The link works once, within two minutes. Whoever uses it first acts as you.
    An operator or the owner of a lab has two consoles, the region's and the federation's. On a
    lab's head, one link opens both. Each console then links to the other.

    Example: intertie ui --no-browser
    """
    links = run(_create_links(ctx, only_region=pool))
    joint = _joint_link(links)
    if output in (Format.JSON, Format.YAML):
        named = {f"{console}_url": url for console, url in links.items()}
        print_structured({"url": joint or next(iter(links.values())), **named}, output)
        return
    titled = {f"the {console}'s console": url for console, url in links.items()}
    if joint:
        titled = {"both consoles": joint}
    for title, url in titled.items():
        print_notice(f"This link to {title} works once, within two minutes:")
        print_lines([url])
        if browser and sys.stdout.isatty():
            webbrowser.open(url)
    region = urlsplit(links.get("region", ""))
    if region.scheme == "http":  # Only a console on a loopback address has no certificate.
        command = f"ssh -L {region.port}:{region.netloc} HOST"
        print_notice(f"If the region runs on another machine than your browser, run: {command}")


def _joint_link(links: dict[str, str]) -> str:
    """Return a link whose page passes the federation's secrets on (console.js), or "".

    Consoles on one host already receive each other's cookies. Others must not see these secrets.
    """
    secrets = urlsplit(links.get("federation", "")).fragment
    is_owner = "." in secrets  # Only the owner of a lab has several identities.
    if not is_owner or len({urlsplit(url).hostname for url in links.values()}) > 1:
        return ""
    return f"{links['region']}/{secrets}"


async def _create_links(ctx: typer.Context, *, only_region: bool) -> dict[str, str]:
    """Return a link for each console that responds. Raise an error if none does."""
    if only_region:
        async with open_pool(ctx) as pool:
            return {"region": await pool.create_console_link()}
    async with open_admin(ctx) as client:
        identity = client.connection.identity.current.identity
        try:
            own = await client.create_console_link()
        except IntertieError as exc:
            region = await _region_link(ctx, identity, "")
            if not region:
                raise
            _warn("the federation's console", exc)
            return {"region": region}
    region = await _region_link(ctx, identity, _origin(own))
    if not region:
        return {"federation": own}
    if identity.role is Role.OPERATOR:  # Only now is the origin of the region's console known.
        async with open_admin(ctx) as client:
            return {
                "region": region,
                "federation": await client.create_console_link(_origin(region)),
            }
    secrets = await _other_secrets(ctx, _origin(region))
    return {"region": region, "federation": ".".join((own, *secrets))}


async def _region_link(ctx: typer.Context, identity: Identity, other_console: str) -> str:
    """Return a link for an operator, or for a user who operates their home. Otherwise ""."""
    if not region_of(ctx):
        return ""
    try:
        async with open_pool(ctx) as pool:
            is_operator = identity.role is Role.OPERATOR
            if is_operator or identity.project in (await pool.get_lending_policy()).home_projects:
                return await pool.create_console_link(other_console)
    except IntertieError as exc:
        _warn("the region's console", exc)
    return ""


async def _other_secrets(ctx: typer.Context, other_console: str) -> list[str]:
    """Return secrets that add the pages of the operator, and of a lab's administrator."""
    context = selected_context(ctx)
    directories = {"operator": context.pool().identity}
    admin = load_contexts().by_name.get(f"{context.name}-admin")
    if admin is not None:
        directories["administrator"] = admin.federation().identity
    secrets = []
    for role, directory in directories.items():
        endpoint = replace(context.federation(), identity=directory)
        try:
            async with AdminClient(endpoint, timeouts=Timeouts(retry_s=RETRY_S)) as client:
                secrets.append(urlsplit(await client.create_console_link(other_console)).fragment)
        except IntertieError as exc:
            _warn(f"the {role}'s pages", exc)
    return secrets


def _origin(link: str) -> str:
    url = urlsplit(link)
    return f"{url.scheme}://{url.netloc}"


def _warn(pages: str, exc: IntertieError) -> None:
    print_notice(f"warning: no link to {pages}: {exc.message} {exc.remedy}")
