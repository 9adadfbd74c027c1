"""Add, open, list and remove the partners of a region, while it runs.

A partner has a directory with its keys, and a row in the core. The directory is written first and
deleted last, so each start can finish what a crash has interrupted:

    a complete directory, no row    the row is added
    an incomplete directory         JOINING, until the operator repeats the command or removes it
    a row, no usable directory      BROKEN, until the operator restores the files or discards it
    a leaving row, or the mark      the removal continues

Nothing here waits for a partner while the region starts or stops.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from functools import partial

from intertie.base import lookup
from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import NS_PER_MS, FencedError, StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.join_string import JoinString
from intertie.identity.requests import JoinState
from intertie.model.days import check_month
from intertie.model.partners import PARTNER_NAME, Partner, PartnerState, PartnerStatus
from intertie.sdk.membership.values import Drain
from regional.adapters.membership import FederationMembership, Memberships
from regional.adapters.partners.departure import open_departure
from regional.adapters.partners.directory import PartnerDirectory, directory_names
from regional.adapters.partners.earnings import read_owed
from regional.adapters.partners.joining import (
    PartnerCertificates,
    has_root,
    parse_region_token,
    redeem,
)
from regional.domain.core import RegionCore
from regional.domain.events import AddPartner, LeavePartner, OperatorRequest, RemovePartner
from regional.domain.pool.run_store import staged_ranks
from regional.domain.runs.run import RegionRank
from regional.metering.membership_log import LogDeps
from regional.metering.store import LogStore
from serverlib.blobs.store import uninterrupted
from serverlib.runtime.runtime import commit_unconfirmed_error

POLL_S = 0.25
RETRY_S = 1.0
CONNECT_WAIT_S = scaled(10.0)
"""How long adding waits for the first session, so that it can report a problem."""
PROBLEM_AFTER_MS = scaled(5_000)
"""How long a removal must be stuck before it says so."""
FAREWELL_S = scaled(5.0)
"""How long discarding tries to send the last records to a connected partner, and to leave."""
_FAILURES = (IntertieError, StoreUnavailableError, FencedError, OSError)

_log = logger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartnerHooks:
    """What the rest of the region does for a partner. Partners are given by name.

    Attributes:
        start: Starts the session and the log of a membership.
        on_added: Called when the region has new keys.
        with_data: Returns the federations whose data the region stores.
        delete_data: Deletes the partner's runs and data, after the core has dropped it.
    """

    start: Callable[[FederationMembership], None]
    is_clock_trusted: Callable[[], bool]
    on_added: Callable[[], None]
    with_data: Callable[[], set[str]]
    stored_bytes: Callable[[str], int]
    delete_data: Callable[[str], Awaitable[None]]


@dataclass(slots=True)
class _Removal:
    task: asyncio.Task[None] | None = None
    drain: Drain | None = None
    problem: str = ""
    problem_since_ns: int = 0


class PartnerLifecycle:
    """Call `load` before any node can connect, then `start`. Requests raise IntertieError."""

    def __init__(self, deps: LogDeps, memberships: Memberships, hooks: PartnerHooks) -> None:
        self._deps = deps
        self._memberships = memberships
        self._hooks = hooks
        self._certificates: dict[str, PartnerCertificates] = {}
        self._open_errors: dict[str, str] = {}
        self._removals: dict[str, _Removal] = {}
        self._adding = asyncio.Lock()
        self._name_being_added = ""
        self._is_started = asyncio.Event()

    async def load(self) -> None:
        """Open the memberships. One that cannot be opened is reported, and stops nothing else."""
        for name in self._names():
            directory = self._directory(name)
            if directory.is_discarded or not (directory.has_record or self._row(name)):
                continue
            try:
                await self._open(directory)
            except (IntertieError, OSError, ValueError) as exc:
                self._open_errors[name] = (
                    exc.message if isinstance(exc, IntertieError) else str(exc)
                )
                _log.error("cannot use a partner", partner=name, error=str(exc))

    def start(self) -> None:
        """Connect to the partners, and continue the removals."""
        for name in self._names():
            row = self._row(name)
            if name in self._certificates:
                self._start(name)
            is_leaving = row is not None and row.is_leaving and name in self._certificates
            if is_leaving or self._directory(name).is_discarded:
                self._start_removal(name)
        self._is_started.set()

    async def stop(self) -> None:
        """Stop the removals and the renewals. The caller then stops the memberships."""
        self._is_started.clear()
        await cancel_and_wait(*(removal.task for removal in self._removals.values()))
        for certificates in self._certificates.values():
            await certificates.stop()

    # --- adding ----------------------------------------------------------------------------------

    async def add(self, name: str, token_text: str) -> PartnerStatus:
        """Join the federation of a token. See `PoolClient.add_partner`."""
        _check_name(name)
        token = parse_region_token(token_text)
        await self._is_started.wait()
        directory = self._directory(name)
        async with self._adding:
            self._check_is_new(directory, token)
            self._name_being_added = name
            try:
                if not directory.has_record:
                    join = await redeem(directory, token, self._deps.config.jurisdiction)
                    if join.state is JoinState.REQUESTED:
                        problem = (
                            f"An administrator of {name} must check the key {join.key_sha256}, "
                            f"and run: intertie region approve {join.region}"
                        )
                        return changed(await self.status(name), problem=problem)
                if name not in self._certificates:
                    await _detached(self._activate(directory))
            finally:
                self._name_being_added = ""
        membership = self._memberships.require(name)
        with suppress(TimeoutError):
            async with asyncio.timeout(CONNECT_WAIT_S):
                while not membership.is_connected:  # noqa: ASYNC110 - sessions notify only the core
                    await asyncio.sleep(POLL_S)
        return await self.status(name)

    def _check_is_new(self, directory: PartnerDirectory, token: JoinString) -> None:
        """Raise an error unless this request adds a new partner, or repeats an earlier one."""
        name = directory.name
        row = self._row(name)
        if name in self._removals or (row is not None and row.is_leaving):
            remedy = f"Wait until it has left: intertie pool partner remove {name}"
            raise error(Reason.WRONG_STATE, f"The region is leaving {name}.", remedy=remedy)
        if directory.has_record and directory.read_record().token_id == token.token_id:
            return
        for membership in self._memberships:
            if not has_root(membership, token.pin):
                continue
            if not membership.federation:
                remedy = "Ask the other federation's administrator for a token."
                raise invalid("token", "is from this region's own federation.", remedy=remedy)
            message = f"The region already lends to that federation, as {membership.federation}."
            raise error(Reason.ALREADY_EXISTS, message, remedy="See: intertie pool partner list")
        # After a restore, an earlier partner's data can be all that is left of it.
        if row is not None or directory.has_record or self._hooks.stored_bytes(name):
            raise error(
                Reason.ALREADY_EXISTS,
                f"The region already has a partner {name}.",
                remedy=f"Choose another name, or first run: intertie pool partner remove {name}",
            )

    async def _activate(self, directory: PartnerDirectory) -> None:
        await self._open(directory)
        self._open_errors.pop(directory.name, None)
        self._start(directory.name)
        self._hooks.on_added()
        _log.info("partner added", partner=directory.name)

    async def _open(self, directory: PartnerDirectory) -> None:
        deps = self._deps
        record = directory.read_record()
        membership = await FederationMembership.open(directory.settings(record), deps)
        try:
            certificates = PartnerCertificates(
                directory, membership, deps.clock, deps.rng, self._hooks.is_clock_trusted
            )
            if self._row(directory.name) is None:
                await self._submit(partial(AddPartner, partner=record.partner))
            await membership.log.load()
        except BaseException:
            await membership.close()
            raise
        self._memberships.add(membership)
        self._certificates[directory.name] = certificates

    def _start(self, name: str) -> None:
        self._certificates[name].start()
        self._hooks.start(self._memberships.require(name))

    # --- listing ---------------------------------------------------------------------------------

    async def statuses(self, month: str = "") -> list[PartnerStatus]:
        """Return the status of each partner, ordered by name. With a month, ask what each owes."""
        statuses = [await self.status(name) for name in self._names()]
        statuses = [each for each in statuses if each.state is not PartnerState.REMOVED]
        if not month:
            return statuses
        check_month(month)
        asked = (read_owed(self._memberships.get(each.name), month) for each in statuses)
        owed = await asyncio.gather(*asked)
        return [changed(each, owes=owes) for each, owes in zip(statuses, owed, strict=True)]

    async def status(self, name: str) -> PartnerStatus:
        """Return the status of a partner. It is REMOVED if the region does not know the name."""
        unwitnessed = await self._log_store(name).count_unwitnessed()
        row = self._row(name) or Partner(name=name, region="")
        membership = self._memberships.get(name)
        removal = self._removals.get(name)
        drain = removal.drain if removal else None
        state, problem = self._state(name)
        return PartnerStatus(
            name=name,
            state=state,
            region=row.region,
            trust_domain=row.trust_domain,
            endpoints=row.endpoints,
            connected=membership is not None and membership.is_connected,
            runs=sum(run.is_live and not run.rank for run in self._ranks(name)),
            stored_bytes=self._hooks.stored_bytes(name),
            handover_tasks=drain.handover_tasks if drain else 0,
            handover_bytes=drain.handover_bytes if drain else 0,
            unwitnessed_records=unwitnessed,
            problem=problem,
        )

    def _state(self, name: str) -> tuple[PartnerState, str]:
        """Return a partner's state, and its problem if it has one."""
        if removal := self._removals.get(name):
            stuck_ns = self._deps.clock.now().boot_ns - removal.problem_since_ns
            is_stuck = stuck_ns >= PROBLEM_AFTER_MS * NS_PER_MS
            return PartnerState.LEAVING, removal.problem if is_stuck else ""
        if membership := self._memberships.get(name):
            if membership.is_dismissed:
                remedy = f"To delete its data here, run: intertie pool partner remove {name}"
                return PartnerState.ENDED, f"{name} has ended the membership. {remedy}"
            return PartnerState.ACTIVE, membership.session_problem
        discard = f"intertie pool partner remove {name} --discard"
        if cause := self._open_errors.get(name):
            remedy = f"Restore its directory and restart the region, or run: {discard}"
            return PartnerState.BROKEN, f"{cause} {remedy}"
        if lookup.exists(self._directory(name).path):
            return (
                PartnerState.JOINING,
                f"To continue, repeat: intertie pool partner add {name} ...",
            )
        if self._hooks.stored_bytes(name):
            return PartnerState.BROKEN, f"Only its data is left. To delete that, run: {discard}"
        return PartnerState.REMOVED, ""

    # --- removing --------------------------------------------------------------------------------

    async def remove(self, name: str, *, discard: bool) -> PartnerStatus:
        """Start to leave a partner, or to discard it. See `PoolClient.remove_partner`."""
        _check_name(name)
        await self._is_started.wait()
        state, problem = self._state(name)
        if state is PartnerState.REMOVED:
            remedy = "To list the partners, run: intertie pool partner list"
            raise error(Reason.NOT_FOUND, f"The region has no partner {name}.", remedy=remedy)
        if name == self._name_being_added:
            raise error(Reason.WRONG_STATE, f"{name} is being added.", remedy="Try again.")
        if state is PartnerState.BROKEN and not discard:
            message = f"The region cannot hand the data of {name} over."
            raise error(Reason.WRONG_STATE, message, remedy=problem)
        await _detached(self._request_removal(name, discard or state is PartnerState.JOINING))
        return await self.status(name)

    async def _request_removal(self, name: str, discard: bool) -> None:
        directory = self._directory(name)
        if self._row(name) is not None and not directory.is_discarded:
            await self._submit(partial(LeavePartner, name=name))
        if discard and not directory.is_discarded:
            directory.mark_discarded()
            self._start_removal(name)
        elif name not in self._removals:
            self._start_removal(name)

    def _start_removal(self, name: str) -> None:
        """Start the removal in the background, in place of one that waits for the partner."""
        replaced = self._removals.get(name, _Removal()).task
        if replaced is not None:
            replaced.cancel()  # At once, or it could see the mark and begin to delete as well.
        removal = self._removals[name] = _Removal()
        work = self._run_removal(self._directory(name), removal, replaced)
        removal.task = asyncio.create_task(work, name=f"removal of {name}")

    async def _run_removal(
        self, directory: PartnerDirectory, removal: _Removal, replaced: asyncio.Task[None] | None
    ) -> None:
        await cancel_and_wait(replaced)
        name = directory.name
        while True:
            try:
                if not directory.is_discarded:
                    await self._hand_over(directory, removal)
                    directory.mark_discarded()
                await self._delete(directory, removal)
                break
            except Exception as exc:  # noqa: BLE001 - the operator sees it, and it is retried
                if not isinstance(exc, _FAILURES):
                    _log.exception("could not remove a partner", partner=name)
                cause = exc.message if isinstance(exc, IntertieError) else str(exc)
                cause = f"{cause.rstrip('.')}."
                if not directory.is_discarded:
                    cause = f"The region cannot leave {name}: {cause} {_discard_remedy(name)}"
                self._set_problem(removal, cause)
                await asyncio.sleep(RETRY_S)
        del self._removals[name]
        self._open_errors.pop(name, None)
        _log.info("partner removed", partner=name)

    async def _hand_over(self, directory: PartnerDirectory, removal: _Removal) -> None:
        """Return when the partner has the runs' ends, records and data, and the region has left."""
        name = directory.name
        membership = self._memberships.require(name)
        async with open_departure(directory, self._deps.clock, self._deps.ids) as departure:
            while not await departure.has_left():
                problem = membership.session_problem
                # Once the region has left, it deletes its log. So the records go first.
                if await self._is_settled(name):
                    removal.drain = await departure.drain(discard=False)
                    problem = problem or _handover_problem(name, removal.drain)
                elif membership.log.publisher and membership.log.publisher.is_forked:
                    problem = "The metering log has forked."
                if problem:
                    problem = f"{problem.rstrip('.')}. {_discard_remedy(name)}"
                self._set_problem(removal, self._lost_node_problem(name) or problem)
                await asyncio.sleep(POLL_S)

    async def _is_settled(self, name: str) -> bool:
        """Return whether a partner has acknowledged the ends of its runs, and their usage."""
        if self._ranks(name) or await self._log_store(name).count_unwitnessed():
            return False
        publisher = self._memberships.require(name).log.publisher
        return publisher is not None and publisher.is_mirrored

    async def _delete(self, directory: PartnerDirectory, removal: _Removal) -> None:
        """Delete a partner, without depending on it. Each step can be repeated."""
        name = directory.name
        removal.drain = None
        while any(run.is_live and not run.preparation for run in self._ranks(name)):
            if self._row(name) is not None and name not in self._core().discarded_partners:
                await self._submit(partial(LeavePartner, name=name, discard=True))
            await asyncio.sleep(POLL_S)
        self._set_problem(removal, "")
        if membership := self._memberships.get(name):
            if membership.is_connected:
                await self._say_farewell(directory)
            await self._certificates[name].stop()
            await membership.stop()
            await membership.close()
            self._memberships.remove(name)
            del self._certificates[name]
        # A preparation ends when its session has ended.
        while any(run.preparation for run in self._ranks(name)):  # noqa: ASYNC110 - no notification
            await asyncio.sleep(POLL_S)
        if self._row(name) is not None:
            await self._submit(partial(RemovePartner, name=name))
        await self._log_store(name).erase()
        await self._hooks.delete_data(name)
        directory.delete()

    async def _say_farewell(self, directory: PartnerDirectory) -> None:
        """Try to leave there, so that the partner does not wait for the region's data."""
        with suppress(TimeoutError, *_FAILURES):
            async with (
                asyncio.timeout(FAREWELL_S),
                open_departure(directory, self._deps.clock, self._deps.ids) as departure,
            ):
                while not await departure.has_left():
                    if await self._is_settled(directory.name):
                        await departure.drain(discard=True)
                    await asyncio.sleep(POLL_S)

    def _lost_node_problem(self, name: str) -> str:
        nodes = self._core().pool.nodes
        for run in self._ranks(name):
            if run.is_live and run.node and not (run.node in nodes and nodes[run.node].session_id):
                return (
                    f"{run.task} is on the unreachable node {run.node}. If that is off for good, "
                    f"run: intertie pool node remove {run.node} --reason REASON"
                )
        return ""

    def _set_problem(self, removal: _Removal, problem: str) -> None:
        if not removal.problem:
            removal.problem_since_ns = self._deps.clock.now().boot_ns
        removal.problem = problem

    # --- state -----------------------------------------------------------------------------------

    def _names(self) -> list[str]:
        names = directory_names(self._deps.config.state_dir)
        return sorted(names.union(self._core().sessions.partners, self._hooks.with_data()) - {""})

    def _directory(self, name: str) -> PartnerDirectory:
        return PartnerDirectory(self._deps.config.state_dir, name)

    def _row(self, name: str) -> Partner | None:
        return self._core().sessions.partners.get(name)

    def _ranks(self, name: str) -> list[RegionRank]:
        ranks = staged_ranks(self._deps.commit_loop.runtime.view.values)
        return [rank for rank in ranks if rank.federation == name]

    def _log_store(self, name: str) -> LogStore:
        """Return a partner's log, to count or erase its records. That needs none of its keys."""
        commit_loop = self._deps.commit_loop
        return LogStore(commit_loop.store, lambda: commit_loop.heads, "", "", name)

    async def _submit(self, make_event: Callable[..., OperatorRequest]) -> None:
        request_id = self._deps.ids.uuid7()
        await self._deps.commit_loop.call(
            lambda id_: make_event(correlation_id=id_, request_id=request_id, request_digest="")
        )

    def _core(self) -> RegionCore:
        core = self._deps.commit_loop.runtime.core
        if not isinstance(core, RegionCore):
            raise commit_unconfirmed_error()
        return core


async def _detached(work: Coroutine[None, None, None]) -> None:
    """Finish work even if its request is cancelled. Its tasks inherit nothing from that request."""
    await Context().run(asyncio.create_task, uninterrupted(work))


def _check_name(name: str) -> None:
    if not PARTNER_NAME.fullmatch(name):
        remedy = "Use 2 to 31 lowercase letters, digits and hyphens, starting with a letter."
        raise invalid("name", f"{name[:40]!r} is not a valid name for a partner.", remedy=remedy)


def _discard_remedy(name: str) -> str:
    return (
        "To leave anyway, and delete its data here, run: "
        f"intertie pool partner remove {name} --discard"
    )


def _handover_problem(name: str, drain: Drain) -> str:
    if not drain.handover_problem:
        return ""
    return (
        f"{name} cannot take its data over: {drain.handover_problem}. A task with `placement.only` "
        "can cause this. Its user can download its results, and delete it."
    )
