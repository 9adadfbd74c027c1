"""Upgrade the workers of a lab: first one, then a few at a time, and at last those that are off."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from intertie.base import lookup
from intertie.base.clock import SystemClock, SystemIds
from intertie.base.values import changed
from intertie.cli.printing import print_lines, print_notice
from intertie.errors import IntertieError, Reason, error
from intertie.identity.files import load_or_create_secret, write_private
from intertie.model.states import Reachability
from intertie.sdk.membership.config_file import read_config
from intertie.sdk.pool import PoolClient
from servercli.lab.release import (
    RELEASE_DIRECTORY,
    RELEASE_FILE,
    LabRelease,
    ReleasedArchive,
    sign_release,
)
from servercli.lab.steps import LabSettings
from serverlib.model.upgrades import REPORT_DETAIL, UpgradePin, UpgradeReport

_BATCH_SIZE = 5
_POLL_S = 2
_RECONNECT_S = 30
_WORKER_TIMEOUT_S = 1_800


@dataclass(frozen=True, slots=True, kw_only=True)
class LabWorker:
    """A node, with what it has reported. Nothing that it reports decides what is installed."""

    id: str
    architecture: str
    is_reachable: bool
    follows: bool
    report: UpgradeReport


def _signing_key(lab: LabSettings) -> Ed25519PrivateKey:
    seed = load_or_create_secret(lab.directory / "upgrade.key", SystemIds())
    return Ed25519PrivateKey.from_private_bytes(seed)


def upgrade_pin(lab: LabSettings) -> UpgradePin:
    """Return what a worker pins in order to follow this head."""
    url = urlsplit(read_config(lab.config("region")).get("console.url", ""))
    key = _signing_key(lab).public_key().public_bytes_raw()
    return UpgradePin(port=url.port or 443, key=key.hex())


def release_file(lab: LabSettings) -> Path:
    """Return the file that the workers poll."""
    return lab.installers / RELEASE_DIRECTORY / RELEASE_FILE


async def roll_out(lab: LabSettings, archives: Mapping[str, ReleasedArchive]) -> list[str]:
    """Release the published archives in stages, and return the workers that were upgraded.

    Raises:
        IntertieError: WRONG_STATE if a worker fails. No other worker starts after that.
    """
    pin = upgrade_pin(lab)
    async with PoolClient.from_context(lab.name) as pool:
        workers = await _list_workers(pool, pin)
        for _ in range(_RECONNECT_S // _POLL_S):  # The region may just have restarted.
            if all(worker.is_reachable for worker in workers):
                break
            await asyncio.sleep(_POLL_S)
            workers = await _list_workers(pool, pin)
        release = LabRelease(serial=_next_serial(lab), archives=archives)
        builds = {archive.build for archive in archives.values()}
        # An agent on trial runs the new build too, so each follower must confirm the release.
        pending = [each for each in workers if each.follows and each.is_reachable]
        for worker in pending:
            if worker.architecture not in archives:
                raise error(
                    Reason.WRONG_STATE,
                    f"The upgrade has no archive for {worker.architecture}, which {worker.id} has.",
                    remedy="Name one for each architecture, or revoke a worker that is not yours.",
                )
        pending.sort(
            key=lambda each: (each.report.build in builds, not each.report.outcome.failure)
        )
        names = [worker.id for worker in pending]
        try:
            for batch in batches(names):
                print_notice(f"Upgrading {', '.join(batch)}. A worker starts within a minute.")
                _publish(lab, changed(release, nodes=batch))
                await _await_outcomes(pool, pin, release.serial, batch)
        except BaseException:
            release_file(lab).unlink(missing_ok=True)
            raise
    _publish(lab, release)
    for worker in workers:
        if worker.id not in names and worker.report.build not in builds:
            print_lines([_why_not_upgraded(worker, release)])
    return names


def batches(names: Sequence[str]) -> list[tuple[str, ...]]:
    """Return the first name alone, and then the others in small groups."""
    others = (names[start : start + _BATCH_SIZE] for start in range(1, len(names), _BATCH_SIZE))
    return [tuple(batch) for batch in (names[:1], *others) if batch]


def _next_serial(lab: LabSettings) -> int:
    """The time keeps serials growing after a restore, and the file after a wrong clock."""
    file = lab.directory / "upgrade.serial"
    last = int(file.read_text()) if lookup.exists(file) else 0
    serial = max(last + 1, SystemClock().now().utc_ms)
    write_private(file, str(serial).encode())
    return serial


def _publish(lab: LabSettings, release: LabRelease) -> None:
    write_private(release_file(lab), sign_release(release, _signing_key(lab)))


def _why_not_upgraded(worker: LabWorker, release: LabRelease) -> str:
    if not worker.follows:
        return (
            f"{worker.id} does not follow this head; upgrade it there, or paste a new worker line"
        )
    if worker.architecture not in release.archives:
        return f"{worker.id} is unreachable, and needs an archive for {worker.architecture}"
    return f"{worker.id} is unreachable, and upgrades when it returns"


async def _list_workers(pool: PoolClient, pin: UpgradePin) -> list[LabWorker]:
    workers = []
    async for node in pool.list_nodes():
        details = node.capability.probe_details if node.capability else {}
        report = UpgradeReport()
        with suppress(msgspec.DecodeError):
            report = msgspec.json.decode(details.get(REPORT_DETAIL, "{}"), type=UpgradeReport)
        worker = LabWorker(
            id=node.id,
            architecture=node.capability.architecture if node.capability else "",
            is_reachable=node.reachability is Reachability.REACHABLE,
            follows=report.pin == str(pin),
            report=report,
        )
        workers.append(worker)
    return workers


async def _await_outcomes(
    pool: PoolClient, pin: UpgradePin, serial: int, batch: Sequence[str]
) -> None:
    waiting = set(batch)
    for _ in range(_WORKER_TIMEOUT_S // _POLL_S):
        await asyncio.sleep(_POLL_S)
        for worker in await _list_workers(pool, pin):
            outcome = worker.report.outcome
            if worker.id not in waiting or outcome.serial != serial:
                continue
            if outcome.failure:
                raise _stopped(worker.id, outcome.failure[:1_000])
            print_lines([f"{worker.id} now has version {worker.report.build[:80]}"])
            waiting.remove(worker.id)
        if not waiting:
            return
    raise _stopped(min(waiting), f"It has not finished in {_WORKER_TIMEOUT_S // 60} minutes.")


def _stopped(node: str, why: str) -> IntertieError:
    return error(
        Reason.WRONG_STATE,
        f"The upgrade has stopped at {node}: {why}",
        remedy=f"Fix the cause, and repeat the command. On {node}, see: journalctl -u 'intertie-*'",
    )
