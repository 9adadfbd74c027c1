"""A script from Windows is refused before a shell can misread it."""

import pytest

from intertie.errors import IntertieError
from intertie.formats.specfile import spec_from_dict
from intertie.sdk.calls.packing import pack

FILES = {
    "crlf.sh": b"set -e\r\nfalse\r\necho done\r\n",
    "shebang": b"#!/bin/bash\r\necho hi\r\n",
    "mark.sh": b"\xef\xbb\xbfset -e\nfalse\n",
    "wide.sh": "set -e\n".encode("utf-16"),
    "tool.py": b"#!/usr/bin/env python3\r\nprint(1)\r\n",
    "outer.sh": b"cd .\nsource crlf.sh\n",
    "clean.sh": b'wc -l "$1"\n',
    "installer.sh": b"#!/bin/sh\nexit 0\n\0\r\n",
    "data.csv": b"a,b\r\n1,2\r\n",
}


def packed(tmp_path, **run):
    for name, content in FILES.items():
        (tmp_path / name).write_bytes(content)
    return pack(spec_from_dict({"run": {"workdir": ".", "command": ["true"], **run}}), tmp_path)


@pytest.mark.parametrize(
    ("run", "expected"),
    [
        ({"command": ["bash", "crlf.sh"]}, "crlf.sh has Windows line ends"),
        ({"command": ["bash", "-euo", "pipefail", "crlf.sh"]}, "dos2unix crlf.sh"),
        ({"command": ["./shebang"]}, "shebang has Windows line ends"),
        ({"command": ["./tool.py"]}, "tool.py has Windows line ends"),
        ({"command": ["sh", "outer.sh"]}, "crlf.sh has Windows line ends"),
        ({"command": ["sh", "-c", "X=1 sh crlf.sh && true"]}, "crlf.sh has Windows line ends"),
        ({"command": ["sh", "mark.sh"]}, "mark.sh starts with a byte order mark"),
        ({"command": ["sh", "wide.sh"]}, "wide.sh starts with a byte order mark"),
        ({"command": ["sh", "-c", "set -e\r\nfalse\r\n"]}, "run.command: has Windows line ends"),
        ({"command": "a\r\nb", "shell": True}, "run.command: has Windows line ends"),
        ({"setup": ". ./crlf.sh"}, "run.setup: ./crlf.sh has Windows line ends"),
        ({"image": "a", "build": "sh crlf.sh"}, "run.build.script: crlf.sh has Windows line ends"),
    ],
)
def test_a_script_that_would_be_misread_is_refused(run, expected, tmp_path):
    with pytest.raises(IntertieError, match=expected):
        packed(tmp_path, **run)


@pytest.mark.parametrize(
    "command",
    [
        ["python", "./tool.py"],
        ["uv", "run", "./tool.py"],
        ["bash", "clean.sh", "data.csv"],
        ["bash", "/opt/in-image.sh", "data.csv"],
        ["sh", "-c", 'wc -l "$0"', "data.csv"],
        ["sh", "installer.sh"],
        ["printf", "a\r\nb"],
        ["cat", "crlf.sh"],
    ],
)
def test_other_files_and_arguments_may_have_any_line_ends(command, tmp_path):
    assert packed(tmp_path, command=command).spec.run.command == tuple(command)
