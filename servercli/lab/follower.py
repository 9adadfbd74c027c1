"""A worker's side of an upgrade: fetch the head's release, and install it if it is due.

A timer runs this each minute. The outcome is recorded last, so it is repeated after a power cut.
Only a release without a fitting archive can never work. Any other failure is retried with back-off.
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

from intertie.base import lookup
from intertie.base.clock import SystemClock
from intertie.base.programs import running_build
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.files import write_private
from intertie.sdk.membership.config_file import read_config
from servercli import installation
from servercli.lab.release import (
    RELEASE_DIRECTORY,
    RELEASE_FILE,
    ReleasedArchive,
    UpgradeRetry,
    verify_release,
)
from serverlib.model.upgrades import (
    OUTCOME_FILE,
    PIN_FILE,
    RETRY_FILE,
    SESSION_PROBE_FILE,
    UpgradeOutcome,
    UpgradePin,
)
from serverlib.store.backup.workspace import workspace

_CHUNK_BYTES = 1 << 20
_MAX_FAILURE_LENGTH = 600
_REPORTED_AFTER_DOWNLOADS = 3
"""A reported failure stops the head's rollout, which one bad download should not."""
_SESSION_TIMEOUT_S = 180
_TIMEOUT_S = 60


def follow(config: Path) -> str:
    """Upgrade the node of `config` if its head has asked for that. Return a line for the user.

    Raises:
        IntertieError: REGION_UNREACHABLE; STATE_DIR_IN_USE; PERMISSION_DENIED for a forged
            release; WRONG_STATE if the upgrade has failed.
    """
    settings = read_config(config.resolve())
    if "node" not in settings:
        raise invalid("--config", f"{config} does not configure a worker.")
    pin_file = Path(settings["identity_dir"], PIN_FILE)
    if not lookup.exists(pin_file):
        return "this worker does not follow its head's upgrades"
    pin = UpgradePin.parse(pin_file.read_text(errors="replace"), str(pin_file))
    state = Path(settings["state_dir"])
    signed = b"".join(_download(settings, pin, RELEASE_FILE, _CHUNK_BYTES))
    release = verify_release(signed, pin) if signed else None
    last = _read(state / OUTCOME_FILE, UpgradeOutcome)
    retry = _read(state / RETRY_FILE, UpgradeRetry)
    if release is None or not release.is_due(settings["node"], last, retry):
        installation.remove_unused_versions()
        return "no upgrade is due"
    if retry.serial != release.serial:
        retry = UpgradeRetry(serial=release.serial)
    elif retry.is_waiting(SystemClock().now().utc_ms):
        return f"the upgrade has failed {retry.failures} times, and is tried again later"
    try:
        archive = release.archive_for(platform.machine(), running_build())
    except IntertieError as exc:
        _report(state, release.serial, f"{exc.message} {exc.remedy}")
        raise
    try:
        if archive.build != running_build():
            _install(settings, pin, archive)
    except (IntertieError, OSError) as exc:
        raise _record_failure(state, retry, exc) from None
    _report(state, release.serial, "")
    (state / RETRY_FILE).unlink(missing_ok=True)
    return f"this worker has version {archive.build}"


def _read[T](file: Path, model: type[T]) -> T:
    with suppress(FileNotFoundError, msgspec.DecodeError):
        return msgspec.json.decode(file.read_bytes(), type=model)
    return model()


def _report(state: Path, serial: int, failure: str) -> None:
    outcome = UpgradeOutcome(serial=serial, failure=failure[:_MAX_FAILURE_LENGTH])
    write_private(state / OUTCOME_FILE, msgspec.json.encode(outcome))


def _record_failure(state: Path, retry: UpgradeRetry, cause: IntertieError | OSError) -> Exception:
    """Schedule the next attempt, and return the error to raise."""
    if isinstance(cause, OSError):
        cause = error(Reason.WRONG_STATE, f"The archive cannot be stored: {cause}.")
    if cause.reason is Reason.STATE_DIR_IN_USE:  # Another upgrade is running.
        return cause
    now_ms = SystemClock().now().utc_ms
    retry = UpgradeRetry(serial=retry.serial, failures=retry.failures + 1, failed_ms=now_ms)
    write_private(state / RETRY_FILE, msgspec.json.encode(retry))
    failure = f"{cause.message} {cause.remedy}".strip()
    is_download = cause.reason in (Reason.REGION_UNREACHABLE, Reason.DIGEST_MISMATCH)
    if not is_download or retry.failures >= _REPORTED_AFTER_DOWNLOADS:
        _report(state, retry.serial, failure)
    remedy = "This worker tries again, unless the head has stopped the upgrade."
    return error(Reason.WRONG_STATE, failure, remedy=remedy)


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
        if not lookup.exists(probe):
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
