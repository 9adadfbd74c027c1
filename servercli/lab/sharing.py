"""Share machines with other labs, each of which has its own federation (ADR 74).

The two directions are independent, and have the same name for the other lab:

    lending     it is a partner of this lab's region, which has joined its federation
    borrowing   it is a region of this lab's federation, and this lab's project trusts it

Each step skips what is done, so a command can be repeated.
"""

import asyncio
import itertools
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace

from intertie.base import lookup
from intertie.base.values import changed
from intertie.cli.options import confirm
from intertie.cli.pools.partners import describe_loss, wait_for_removal
from intertie.cli.printing import print_lines, print_notice
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.join_string import Purpose, parse_join_string
from intertie.model.names import REGION
from intertie.model.partners import PartnerState, PartnerStatus
from intertie.model.states import Reachability, RegionState
from intertie.sdk.client import Client
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.membership.config_file import edit_config, read_config, write_config
from intertie.sdk.membership.values import Drain, DrainState
from intertie.sdk.metering.grants import parse_keys
from intertie.sdk.pool import PoolClient
from intertie.sdk.projects import ProjectClient
from intertie.sdk.resources import Region
from servercli.join.terms import NO_CURRENCY, free_tariff
from servercli.lab import policies
from servercli.lab.steps import DEFAULT_NAME, LabSettings

_INVITED_FILE = "sharing.toml"
"""Lists the regions that are other labs. A federation can also have regions of its own."""
_MAX_NAME_LENGTH = 31
_POLL_INTERVAL_S = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class OtherLab:
    """What this lab has under one name.

    Attributes:
        name: The name of both the partner and the region.
        partner: Set if this lab lends to it.
        region: Set if a region has ever joined this lab's federation under the name.
        is_invited: Whether `--invite-lab` or `--share-with` has ever created a token for it.
        is_trusted: Whether the project's list of trusted regions has it.
    """

    name: str
    partner: PartnerStatus | None = None
    region: Region | None = None
    is_invited: bool = False
    is_trusted: bool = False

    @property
    def has_left(self) -> bool:
        """Whether its region was in this lab's federation, and no longer is."""
        gone = (RegionState.LEFT, RegionState.REMOVED)
        return self.region is not None and self.region.state in gone

    @property
    def is_member(self) -> bool:
        """Whether a region of this lab's federation has the name."""
        return self.region is not None and not self.has_left

    @property
    def is_expected(self) -> bool:
        """Whether it is invited and trusted, but has not joined yet."""
        return self.is_invited and self.is_trusted and self.region is None


def current_lab(labs: Mapping[str, OtherLab], name: str) -> OtherLab:
    """Return the first of `name`, `name-2`, `name-3`, ... whose sharing has not ended.

    A region's ID names its metering log, whose key the region deletes when it leaves. So a lab that
    shares again needs a new ID.
    """
    for number in itertools.count(1):
        suffix = f"-{number}" if number > 1 else ""
        candidate = name[: _MAX_NAME_LENGTH - len(suffix)] + suffix
        other = labs.get(candidate, OtherLab(name=candidate))
        if other.partner or not other.has_left:
            break
    return other


def suggested_name(lab: LabSettings) -> str:
    """Return what others should call this lab. Many have the default name, but not its host."""
    if lab.name != DEFAULT_NAME:
        return lab.name
    name = re.sub(r"[^a-z0-9]+", "-", lab.host)
    if not REGION.fullmatch(name[:_MAX_NAME_LENGTH].rstrip("-")):
        name = f"{DEFAULT_NAME}-{name}"
    return name[:_MAX_NAME_LENGTH].rstrip("-")


@asynccontextmanager
async def open_sharing(lab: LabSettings) -> AsyncIterator[LabSharing]:
    """Connect to the region and the federation of a lab."""
    async with (
        PoolClient.from_context(lab.name) as pool,
        AdminClient.from_context(lab.admin_context) as admin,
    ):
        yield LabSharing(lab, pool, admin)


class LabSharing:
    """Starts and stops sharing, as the region's operator and the federation's administrator."""

    def __init__(self, lab: LabSettings, pool: PoolClient, admin: AdminClient) -> None:
        self._lab = lab
        self._pool = pool
        self._admin = admin
        self._client = Client(admin.connection)
        self._projects = ProjectClient(admin.connection)

    async def other_labs(self) -> dict[str, OtherLab]:
        """Return all partners, regions and invited labs by name, except this lab's own region."""
        partners = {each.name: each for each in await self._pool.list_partners()}
        regions = {each.id: each async for each in self._client.list_regions()}
        invited = self._invited()
        trusted = (await self._projects.get(self._lab.project)).trust.regions
        return {
            name: OtherLab(
                name=name,
                partner=partners.get(name),
                region=regions.get(name),
                is_invited=name in invited,
                is_trusted=name in trusted or not trusted,
            )
            for name in sorted({*partners, *regions.keys() - {self._lab.name}, *invited})
        }

    async def invite(self, name: str) -> str:
        """Trust another lab. Print and return the command that it runs to lend to this lab."""
        other = await self._find_for_start("--invite-lab", name)
        if other.is_member:
            print_lines([f"{other.name} already lends to this lab, and needs no line"])
            return ""
        self._explain_borrowing(other.name)
        return await self._invite(other)

    async def share_with(self, name: str, token: str, *, lend_only: bool) -> str:
        """Lend to the federation of a token. Return the line that invites it in return, or ""."""
        other = await self._find_for_start("--share-with", name)
        _check_token(token)
        if other.is_member and not (other.partner or lend_only):
            # The line of a lab that already lends here has --lend-only, so this is another one.
            raise invalid(
                "--share-with",
                f"another lab already lends to this one as {other.name}.",
                remedy="Replace that name in the line. If it is the same lab, add --lend-only.",
            )
        invites = not (lend_only or other.is_member)
        if invites:
            self._explain_borrowing(other.name)
        partner = await self._pool.add_partner(other.name, token)
        if partner.state is PartnerState.JOINING:
            print_notice(f"notice: {partner.problem}")
            print_lines([f"{other.name} has not approved this lab yet; then repeat the command"])
            return ""
        print_lines([f"this lab lends to {other.name}, whose tasks are guests here"])
        if not (await self._pool.get_lending_policy()).lends:
            print_notice("notice: your policy lends nothing. See: intertie pool lending")
        return await self._invite(replace(other, partner=partner)) if invites else ""

    async def stop(self, name: str, *, discard: bool, yes: bool) -> None:
        """End both directions, and wait until the data of each lab has gone back to it.

        Raises:
            IntertieError: NOT_FOUND; WRONG_STATE if the other lab does not answer.
        """
        labs = await self.other_labs()
        other = await self._find("--stop-sharing", name)
        if not (other.partner or other.is_member or other.is_expected):
            if name not in labs:
                remedy = f"To list the other labs: {self._lab.init_command}"
                raise error(Reason.NOT_FOUND, f"This lab does not know {name}.", remedy=remedy)
            print_lines([f"this lab shares nothing with {name}"])
            return
        if discard:
            _confirm_loss(other, yes=yes)
        if other.is_expected:
            await self._withdraw_trust(other.name)
        # Start both directions first, so that neither waits for a lab that does not answer.
        drain = await self._start_removal(other, discard=discard) if other.is_member else None
        try:
            if other.partner:
                await self._stop_lending(other.name, discard=discard)
            if drain:
                await self._wait_for_drain(drain)
        except IntertieError as exc:
            if discard or exc.reason is not Reason.WRONG_STATE:
                raise
            command = f"{self._lab.init_command} --stop-sharing {other.name}"
            raise error(
                Reason.WRONG_STATE,
                f"Sharing with {other.name} has not ended yet. {exc.message} {exc.remedy}".strip(),
                remedy=f"Repeat the command later. If {other.name} is gone for good, give up the "
                f"data that each lab keeps for the other: {command} --discard",
            ) from None
        if other.region:
            await self._print_departure(other, discard=discard)

    async def _find(self, option: str, name: str) -> OtherLab:
        lab = self._lab
        if not REGION.fullmatch(name):
            raise invalid(option, "must be a letter, then 1 to 30 of a-z, 0-9 and -.")
        if name in (lab.name, lab.project):
            remedy = "Choose another name for the other lab. It need not be what it calls itself."
            raise invalid(option, f"{name} is a name of this lab.", remedy=remedy)
        other = current_lab(await self.other_labs(), name)
        if other.is_member and not other.is_invited:
            problem = f"{other.name} is an ordinary region of this lab's federation."
            remedy = (
                "To lend to it, list its project in: intertie pool lend FILE --reason TEXT\n"
                f"To borrow from it: intertie project trust --add {other.name}"
            )
            raise invalid(option, problem, remedy=remedy)
        return other

    async def _find_for_start(self, option: str, name: str) -> OtherLab:
        """Return the lab to share with, after removing what is left of an earlier sharing."""
        other = await self._find(option, name)
        if other.partner and other.partner.state is PartnerState.ENDED:
            await self._stop_lending(other.name, discard=False)
            other = await self._find(option, name)
        if other.has_left:
            raise invalid(
                option,
                f"{other.name} has left this lab's federation, but is still its partner.",
                remedy=f"First run: {self._lab.init_command} --stop-sharing {other.name}",
            )
        if other.name != name:
            print_notice(f"notice: bills keep the name {name}, so that lab is now {other.name}.")
        return other

    async def _stop_lending(self, name: str, *, discard: bool) -> None:
        await self._pool.remove_partner(name, discard=discard)
        await wait_for_removal(self._pool, name)
        print_lines([f"this lab no longer lends to {name}"])

    def _explain_borrowing(self, name: str) -> None:
        settings = read_config(self._lab.config("federation"))
        addresses = (*settings["enrollment.endpoints"], *settings["enrollment.join_endpoints"])
        print_notice(
            f"To lend to you, {name} must reach {' and '.join(addresses)}. "
            "A lab behind NAT can lend, but cannot borrow."
        )
        print_notice(
            f"To borrow, you trust {name}: its operator can read and change your tasks that run "
            "there, with their code, data and secrets."
        )

    async def _invite(self, other: OtherLab) -> str:
        lab = self._lab
        token = await self._admin.create_token(Purpose.REGION, region=other.name, pre_approved=True)
        file = lab.directory / _INVITED_FILE
        write_config(file, {})
        edit_config(file, {"invited": sorted({*self._invited(), other.name})})
        await self._ensure_default_tariff(read_config(lab.config("federation"))["currency"])
        trust = policies.trust_with((await self._projects.get(lab.project)).trust, other.name)
        await self._projects.set_trust(lab.project, trust, reason=f"borrow from {other.name}")
        # If this lab lends there, the other lab has named it already, and must not invite it again.
        known_as = other.partner.region if other.partner else ""
        own_name = f"{known_as} --lend-only" if known_as else suggested_name(lab)
        # The pipe hides the token from `ps`.
        line = f"echo {token.token} | intertie server init --token - --share-with {own_name}"
        title = f"On the head of {other.name}, as root, within an hour"
        if not known_as:
            title += ". If it is behind NAT, or does not want to borrow, add --lend-only"
        print_lines(
            [
                f"{lab.project} trusts {other.name}, and borrows there once it has pasted the line",
                f"{other.name} can take its machines back, so give long tasks a checkpoint",
                *("", f"{title}:", line, ""),
                f"To withdraw the trust: {lab.init_command} --stop-sharing {other.name}",
            ]
        )
        return line

    def _invited(self) -> list[str]:
        file = self._lab.directory / _INVITED_FILE
        return list(read_config(file).get("invited", [])) if lookup.exists(file) else []

    async def _ensure_default_tariff(self, currency: str) -> None:
        """A region that has not joined cannot have a tariff, so other labs use the default one."""
        metering = self._client.metering
        keys = parse_keys(await metering.grant_keys(), "grant keys")
        default = next(each for each in await metering.price_lists() if each.common)
        if default.open(keys).currency == NO_CURRENCY:
            await metering.publish_tariff(free_tariff("default", currency))

    async def _withdraw_trust(self, name: str) -> None:
        lab = self._lab
        trust = (await self._projects.get(lab.project)).trust
        if not trust.regions:
            print_notice(f"warning: {lab.project} trusts all regions. Its line lasts an hour.")
            return
        others = tuple(each for each in trust.regions if each != name)
        await self._projects.set_trust(
            lab.project, changed(trust, regions=others or (lab.name,)), reason="stop sharing"
        )
        print_lines([f"{lab.project} no longer trusts {name}"])

    async def _start_removal(self, other: OtherLab, *, discard: bool) -> Drain | None:
        """Return the drain after which the other lab's region leaves, unless it is removed now."""
        if discard:
            await self._admin.remove(other.name, "stop sharing")
            return None
        for drain in [each async for each in self._admin.list_drains(other.name)]:
            if drain.state is DrainState.RUNNING and drain.leave:
                return drain
            if drain.state is DrainState.RUNNING:
                await self._admin.cancel_drain(drain.name, "stop sharing")
        # Without a deadline, a drain would wait for each task that is not interruptible.
        return await self._admin.create_drain(
            other.name, "stop sharing", deadline_ms=1, leave=True, immediate=True
        )

    async def _wait_for_drain(self, drain: Drain) -> None:
        last_text = ""
        while (drain := await self._admin.get_drain(drain.name)).state is DrainState.RUNNING:
            region = await self._client.get_region(drain.region)
            if region.reachability is Reachability.UNREACHABLE:
                raise error(Reason.WRONG_STATE, "It is unreachable, and has your tasks or data.")
            if drain.handover_problem:
                raise error(Reason.WRONG_STATE, f"Data is still there: {drain.handover_problem}.")
            text = f"runs to stop: {drain.guests_left}; tasks with data: {drain.handover_tasks}"
            if text != last_text:
                print_notice(f"bringing your tasks home from {drain.region}: {text}")
            last_text = text
            await asyncio.sleep(_POLL_INTERVAL_S)
        if drain.state is DrainState.CANCELLED:
            raise error(Reason.WRONG_STATE, f"Somebody has cancelled {drain.name}.")

    async def _print_departure(self, other: OtherLab, *, discard: bool) -> None:
        lines = [f"this lab no longer borrows from {other.name}"]
        if discard and other.region and other.region.assigned_runs:
            lines.append(
                "its runs may still be alive; `intertie task explain TASK` says when a task "
                "starts again, or how to fence it"
            )
        # Without the trust, each task that comes home with a checkpoint would wait for consent.
        trusted = (await self._projects.get(self._lab.project)).trust.regions
        if other.name in trusted:
            others = ",".join(each for each in trusted if each != other.name) or self._lab.name
            lines.append(
                f"your tasks still resume from checkpoints that {other.name} has written; "
                f"to ask their owners first: intertie project trust --regions {others}"
            )
        print_lines(lines)


def _check_token(token: str) -> None:
    remedy = "Paste the line that the other lab gets from: intertie server init --invite-lab NAME"
    if not token:
        raise invalid("--token", "is required with --share-with.", remedy=remedy)
    if parse_join_string(token, "--token").purpose is not Purpose.REGION:
        raise invalid("--token", "is not a token for a region.", remedy=remedy)


def _confirm_loss(other: OtherLab, *, yes: bool) -> None:
    if other.partner:
        print_notice(describe_loss(other.partner))
    if other.is_member:
        print_notice(f"You lose the checkpoints, logs and outputs that only {other.name} has.")
    confirm(f"Stop sharing with {other.name}, and discard that data?", yes=yes)


def memberships(labs: Mapping[str, OtherLab]) -> set[tuple[str, ...]]:
    """Return a value that changes whenever a direction is offered, starts or ends."""
    return {
        *(("lend", name, other.partner.region) for name, other in labs.items() if other.partner),
        *(("borrow", name) for name, other in labs.items() if other.is_member),
        *(("invite", name) for name, other in labs.items() if other.is_expected),
    }


def describe(labs: Mapping[str, OtherLab]) -> dict[str, str]:
    """Return the state of both directions, for each lab with which this one shares."""
    return {
        name: f"{_describe_lending(other.partner)}; {_describe_borrowing(other)}"
        for name, other in labs.items()
        if other.partner or other.is_expected or (other.is_invited and other.is_member)
    }


def _describe_lending(partner: PartnerStatus | None) -> str:
    if partner is None:
        return "you do not lend"
    if partner.state is PartnerState.ENDED:
        command = f"intertie server init --stop-sharing {partner.name}"
        return f"it has stopped borrowing (to delete its data here: {command})"
    if partner.state is PartnerState.ACTIVE:
        state = "connected" if partner.connected else "not connected"
    else:
        state = partner.state.lower()
    return f"you lend ({state}: {partner.problem})" if partner.problem else f"you lend ({state})"


def _describe_borrowing(other: OtherLab) -> str:
    if other.is_expected:
        return "you borrow when it has pasted your line"
    if not (other.region and other.is_member and other.is_trusted):
        return "you do not borrow"
    if other.region.state is RegionState.ACTIVE:
        return f"you borrow ({other.region.reachability.lower()})"
    return f"you borrow ({other.region.state.lower()})"
