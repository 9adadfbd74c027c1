"""The wheel, built once and installed outside the checkout beside the newest dependencies."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.packaging import ROOT, Installed

_INSTALL = ("-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-input")


@pytest.fixture(scope="session")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel as a release builds it: from the source distribution, not from the checkout."""
    target = tmp_path_factory.mktemp("dist")
    build = [sys.executable, "-m", "build", "--outdir", str(target), str(ROOT)]
    done = subprocess.run(build, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    (built,) = target.glob("*.whl")
    return built


@pytest.fixture(scope="session")
def client(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Installed:
    """A fresh environment with the wheel; nothing of the development environment is in it."""
    environment = Installed(tmp_path_factory.mktemp("client") / "venv")
    subprocess.run([sys.executable, "-m", "venv", environment.directory], check=True)
    environment.run(environment.python, *_INSTALL, wheel)
    return environment


@pytest.fixture(scope="session")
def installed(
    wheel: Path, client: Installed, tmp_path_factory: pytest.TempPathFactory
) -> Installed:
    """Like `client`, with the extra `server`."""
    server = Installed(tmp_path_factory.mktemp("server") / "venv")
    # Copying is faster than installing the client's packages again.
    subprocess.run(["cp", "-al", client.directory, server.directory], check=True)
    server.run(server.python, *_INSTALL, f"{wheel}[server]")
    return server
