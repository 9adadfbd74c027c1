"""On Windows, the CLI and the SDK name WSL 2 before they import anything that needs Unix."""

import sys

import pytest

import intertie
from intertie.cli import main


def test_windows_gets_one_sentence(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        with pytest.raises(SystemExit, match="WSL 2"):
            main()
        with pytest.raises(ImportError, match="WSL 2"):
            _ = intertie.load_spec
