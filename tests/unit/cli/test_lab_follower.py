"""A worker repeats an upgrade that has failed. tests/sites/test_aging_lab.py installs real ones."""

import errno
import hashlib
import platform
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from intertie.errors import IntertieError, Reason, error
from intertie.model.units import HOUR_MS, MINUTE_MS
from servercli import installation
from servercli.lab import follower
from servercli.lab.release import (
    RELEASE_FILE,
    LabRelease,
    ReleasedArchive,
    UpgradeRetry,
    sign_release,
)
from serverlib.model.upgrades import OUTCOME_FILE, PIN_FILE, RETRY_FILE, UpgradeOutcome

BUNDLE = b"the new version"
ARCHIVE = ReleasedArchive(
    build="0.9.0-aa", sha256=hashlib.sha256(BUNDLE).hexdigest(), size_bytes=len(BUNDLE)
)


@dataclass
class FollowingWorker:
    """A worker whose next download of the archive gives `answer`."""

    directory: Path
    key: Ed25519PrivateKey
    answer: bytes | Exception = BUNDLE
    architecture: str = platform.machine()

    def download(self, _settings: object, _pin: object, name: str, _size: int) -> Iterator[bytes]:
        if name == RELEASE_FILE:
            yield sign_release(
                LabRelease(serial=7, archives={self.architecture: ARCHIVE}), self.key
            )
        elif isinstance(self.answer, Exception):
            raise self.answer
        else:
            yield self.answer

    def follow(self) -> str:
        return follower.follow(self.directory / "config.toml")

    def fail(self) -> None:
        with pytest.raises(IntertieError):
            self.follow()

    def end_pause(self) -> None:
        file = self.directory / RETRY_FILE
        retry = msgspec.json.decode(file.read_bytes())
        file.write_bytes(msgspec.json.encode(retry | {"failed_ms": 0}))

    @property
    def outcome(self) -> UpgradeOutcome:
        return msgspec.json.decode(
            (self.directory / OUTCOME_FILE).read_bytes(), type=UpgradeOutcome
        )


@pytest.fixture
def worker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FollowingWorker:
    worker = FollowingWorker(tmp_path, Ed25519PrivateKey.generate())
    (tmp_path / PIN_FILE).write_text(f"8444:{worker.key.public_key().public_bytes_raw().hex()}")
    (tmp_path / "config.toml").write_text(
        f'node = "w1"\nstate_dir = "{tmp_path}"\nidentity_dir = "{tmp_path}"'
    )
    monkeypatch.setattr(follower, "_download", worker.download)
    monkeypatch.setattr(follower, "running_build", lambda: "0.8.0-aa")
    monkeypatch.setattr(installation, "own_installation", lambda: tmp_path)
    monkeypatch.setattr(installation, "install", lambda *_: None)
    return worker


@pytest.mark.parametrize(
    "answer",
    [
        b"<html>The proxy is down</html>",
        BUNDLE[:3],
        b"",
        error(Reason.REGION_UNREACHABLE, "HTTP Error 503."),
        OSError(errno.ENOSPC, "No space left on device"),
        error(Reason.WRONG_STATE, "The new agent does not connect to its region."),
    ],
)
def test_a_failure_is_retried(worker: FollowingWorker, answer: bytes | Exception) -> None:
    worker.answer = answer
    worker.fail()
    worker.answer = BUNDLE
    assert ARCHIVE.build in worker.follow()
    assert worker.outcome == UpgradeOutcome(serial=7)
    assert worker.follow() == "no upgrade is due"


def test_only_the_third_bad_download_stops_the_head(worker: FollowingWorker) -> None:
    worker.answer = b"error page"
    worker.fail()
    worker.fail()
    assert "tried again later" in worker.follow()
    assert not (worker.directory / OUTCOME_FILE).exists()
    worker.end_pause()
    worker.fail()
    assert "not the one" in worker.outcome.failure
    worker.end_pause()
    worker.answer = BUNDLE
    assert ARCHIVE.build in worker.follow()


def test_a_release_without_a_fitting_archive_is_skipped(worker: FollowingWorker) -> None:
    worker.architecture = "other"
    worker.fail()
    assert "no archive" in worker.outcome.failure
    assert worker.follow() == "no upgrade is due"


@pytest.mark.parametrize(("failures", "pause_ms"), [(3, 3 * MINUTE_MS), (99, 6 * HOUR_MS)])
def test_the_pause_grows_up_to_a_limit(failures: int, pause_ms: int) -> None:
    retry = UpgradeRetry(serial=7, failures=failures, failed_ms=1_000)
    assert retry.is_waiting(1_000 + pause_ms - 1)
    assert not retry.is_waiting(1_000 + pause_ms)
    assert not retry.is_waiting(999)
