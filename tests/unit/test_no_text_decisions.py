"""No decision reads the text of our own messages, because a rewording would change it silently."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGES = (
    "client/intertie",
    "devcluster",
    "edge_agent",
    "federation",
    "regional",
    "servercli",
    "serverlib",
)
FOREIGN_TEXT = {
    "client/intertie/sdk/connection.py": "gRPC",
    "client/intertie/transport/rpc_errors.py": "gRPC",
    "edge_agent/run_files/transfer/worker/sources.py": "S3",
    "regional/adapters/providers/kubernetes.py": "the Kubernetes API",
    "serverlib/store/backup/encryption.py": "age",
}
"""The modules that match errors of other software, which has no codes for them."""

_TEXT = r"(?:\.(?:message|detail|remedy|cancel_reason|have|need)\b|str\((?:exc|error)\))"
_FIXED = r"""(?:f?"[^"]+"|\b_?[A-Z][A-Z_]+\b)"""
_MENTION = re.compile(_TEXT)
_DECISION = re.compile(
    rf"{_TEXT}\.(?:startswith|endswith|find)\("
    rf"|{_TEXT} (?:==|!=|in|not in) \(?{_FIXED}"
    rf"|(?:{_FIXED}|any\(\w+) (?:not )?in [\w.\[\]]*{_TEXT}"
    rf"|\.(?:match|fullmatch|search|sub)\(.*{_TEXT}"
    r"|\.(?:message|detail)\.r?(?:partition|split)\([^)]"
)


@pytest.mark.parametrize(
    "line",
    [
        "if run.message.startswith(NOT_SAVED):",
        "if SAVED in tasks[i].message:",
        'if "full" not in str(exc):',
        "return task.cancel_reason == TARGET_SUCCEEDED",
        "if _HARMLESS.fullmatch(update.message):",
        'problem = run.wait.detail.partition(": ")[2]',
    ],
)
def test_the_check_finds(line: str) -> None:
    assert _DECISION.search(line)


def test_product_code_matches_only_the_messages_of_other_software() -> None:
    found = {
        str(path.relative_to(ROOT)): line.strip()
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        for line in filter(_MENTION.search, path.read_text().splitlines())
        if _DECISION.search(line)
    }
    own = {path: line for path, line in found.items() if path not in FOREIGN_TEXT}
    assert not own, "decide on an enum or a field instead"
    assert found.keys() == FOREIGN_TEXT.keys()
