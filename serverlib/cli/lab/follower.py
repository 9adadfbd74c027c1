"""A worker's side of an upgrade: fetch the head's release, and install it if it is due.

A timer runs this each minute. The outcome is recorded last, so it is repeated after a power cut.
"""

import hashlib
import platform
import ssl
import time
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import msgspec

from intertie.base.programs import running_build
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.files import write_private
from intertie.model.upgrades import (
    OUTCOME_FILE,
    PIN_FILE,
    SESSION_PROBE_FILE,
    UpgradeOutcome,
    UpgradePin,
)
from intertie.sdk.membership.config_file import read_config
from serverlib.cli import installation
from serverlib.cli.lab.release import (
    RELEASE_DIRECTORY,
    RELEASE_FILE,
    ReleasedArchive,
    verify_release,
)
from serverlib.store.backup.workspace import workspace

_CHUNK_BYTES = 1 << 20
_MAX_FAILURE_LENGTH = 600
_SESSION_TIMEOUT_S = 180
_TIMEOUT_S = 60


def follow(config: Path) -> str:
    """Upgrade the node of `config` if its head has asked for that. Return a line for the user.

    Raises:
        IntertieError: REGION_UNREACHABLE or STATE_DIR_IN_USE, after which the next call tries
            again; PERMISSION_DENIED for a forged release; WRONG_STATE if the upgrade has failed.
    """
    settings = read_config(config.resolve())
    if "node" not in settings:
        raise invalid("--config", f"{config} does not configure a worker.")
    pin_file = Path(settings["identity_dir"], PIN_FILE)
    if not pin_file.exists():
        return "this worker does not follow its head's upgrades"
    pin = UpgradePin.parse(pin_file.read_text(errors="replace"), str(pin_file))
    outcome_file = Path(settings["state_dir"], OUTCOME_FILE)
    last = UpgradeOutcome()
    with suppress(FileNotFoundError):
        last = msgspec.json.decode(outcome_file.read_bytes(), type=UpgradeOutcome)
    signed = b"".join(_download(settings, pin, RELEASE_FILE, _CHUNK_BYTES))
    release = verify_release(signed, pin) if signed else None
    if release is None or not release.is_due(settings["node"], last):
        installation.remove_unused_versions()
        return "no upgrade is due"
    failure = ""
    try:
        archive = release.archive_for(platform.machine(), running_build())
        if archive.build != running_build():
            _install(settings, pin, archive)
    except IntertieError as exc:
        if exc.reason in (Reason.REGION_UNREACHABLE, Reason.STATE_DIR_IN_USE):
            raise
        failure = f"{exc.message} {exc.remedy}"
    except OSError as exc:
        failure = f"The archive cannot be stored: {exc}."
    outcome = UpgradeOutcome(serial=release.serial, failure=failure[:_MAX_FAILURE_LENGTH])
    write_private(outcome_file, msgspec.json.encode(outcome))
    if failure:
        raise error(Reason.WRONG_STATE, failure, remedy="Then repeat the upgrade on the head.")
    return f"this worker has version {archive.build}"


def _install(settings: Mapping[str, Any], pin: UpgradePin, archive: ReleasedArchive) -> None:
    with workspace(installation.own_installation()) as work:
        file = work / f"{archive.build}.tar.gz"
        digest = hashlib.sha256()
        with file.open("wb") as written:
            for chunk in _download(settings, pin, archive.sha256, archive.size_bytes):
                digest.update(chunk)
                written.write(chunk)
        if digest.hexdigest() != archive.sha256:
            message = "The archive is not the one that the head has signed."
            raise error(Reason.DIGEST_MISMATCH, message, remedy="Nothing was installed.")
        installation.install(file, lambda units: _await_session(settings, units))


def _await_session(settings: Mapping[str, Any], restarted: list[Path]) -> None:
    """An agent that starts, but cannot work with its region, has failed too."""
    if not any(unit.name == f"intertie-agent-{settings['node']}.service" for unit in restarted):
        return  # Its owner has stopped it.
    probe = Path(settings["state_dir"], SESSION_PROBE_FILE)
    write_private(probe, b"")
    for _ in range(_SESSION_TIMEOUT_S):
        time.sleep(1)
        if not probe.exists():
            return
    raise error(Reason.WRONG_STATE, "The new agent does not connect to its region.")


def _download(
    settings: Mapping[str, Any], pin: UpgradePin, name: str, max_bytes: int
) -> Iterator[bytes]:
    """Yield a file until it exceeds `max_bytes`, or nothing if the head has no such file."""
    host = settings["scheduler"].rpartition(":")[0]
    url = f"https://{host}:{pin.port}/install/{RELEASE_DIRECTORY}/{name}"
    # The signature protects the content, also from the server that has the key for TLS.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    proxies = {"https": settings["network.proxy"]} if settings.get("network.proxy") else {}
    handlers = (urllib.request.ProxyHandler(proxies), urllib.request.HTTPSHandler(context=context))
    try:
        with urllib.request.build_opener(*handlers).open(url, timeout=_TIMEOUT_S) as response:
            while max_bytes >= 0 and (chunk := response.read(_CHUNK_BYTES)):
                max_bytes -= len(chunk)
                yield chunk
            if max_bytes >= 0 and response.length:
                raise ConnectionResetError("the download ended early")
    except (OSError, HTTPException) as exc:
        if isinstance(exc, HTTPError) and exc.code == HTTPStatus.NOT_FOUND:
            return
        remedy = f"Check that port {pin.port} of the head is reachable."
        raise error(Reason.REGION_UNREACHABLE, f"{url}: {exc}.", remedy=remedy) from None
