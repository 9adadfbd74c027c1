"""Reading `.env` files."""

from pathlib import Path

import pytest

from intertie.errors import CallerError
from intertie.formats.env_file import EnvFile, read_env_file


def read(directory: Path, text: str) -> EnvFile:
    (directory / ".env").write_bytes(text.encode())
    return read_env_file(directory / ".env")


def test_quotes_comments_and_windows_line_ends(tmp_path: Path) -> None:
    found = read(tmp_path, '\ufeff# note\r\nexport A="x y" # z\r\nB=\r\nC="1\r\n2"\r\nD=007\r\n')
    assert found == EnvFile({"A": "x y", "B": "", "C": "1\n2", "D": "007"}, {})


def test_no_reference_copies_a_secret_into_a_variable(tmp_path: Path) -> None:
    text = "DB_PASS=hunter2\nDB=postgres://me:${DB_PASS}@db\nARGS=-p ${DB_PASS}\nPAD_TOKEN=<pad>\n"
    found = read(tmp_path, text)
    assert found.secrets == {"DB_PASS": "hunter2", "DB": "postgres://me:hunter2@db"}
    assert found.variables == {"ARGS": "-p ${DB_PASS}", "PAD_TOKEN": "<pad>"}


@pytest.mark.parametrize("line", ["hunter2", "TOKEN='hunter2", "A B=hunter2", "a.b=hunter2"])
def test_a_bad_line_is_named_but_not_quoted(tmp_path: Path, line: str) -> None:
    with pytest.raises(CallerError, match="line 3 is not NAME=VALUE") as raised:
        read(tmp_path, f"A=1\n\n{line}\n")
    assert "hunter2" not in str(raised.value)
