"""Write the generated documentation and methods of `SyncClient`. `--check` reports stale files."""

import argparse
import difflib
import json
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tools.environment import ROOT


@dataclass(frozen=True, slots=True)
class Document:
    """A file at `path`, relative to the repository, whose content `python -m module` prints.

    For a directory, the module prints a JSON object with the content of each page by file name.
    """

    path: str
    module: str
    is_directory: bool = False


GENERATED = (
    # First, because the reference of the task file reads it.
    Document("client/intertie/formats/field_descriptions.json", "tools.docs.fields"),
    Document("docs/reference/cli", "tools.docs.cli", is_directory=True),
    Document("proto/schemas", "tools.docs.schemas", is_directory=True),
    Document("docs/reference/errors.md", "tools.docs.errors"),
    Document("docs/reference/api.md", "tools.docs.api"),
    Document("docs/reference/protocol.md", "tools.docs.protocol"),
    Document("docs/reference/codes.md", "tools.docs.codes"),
    Document("docs/reference/limits.md", "tools.docs.limits"),
    Document("docs/reference/task-file.md", "tools.docs.tasks"),
    Document("docs/reference/stability.md", "tools.docs.stability"),
    Document("docs/reference/metrics.md", "tools.docs.metrics"),
    Document("docs/reference/states.md", "tools.docs.states"),
    Document("docs/reference/capability-tags.md", "tools.docs.tags"),
    Document("docs/reference/configuration.md", "tools.docs.configuration"),
    Document("docs/reference/authorization.md", "tools.docs.authorization"),
    Document("docs/internals/guarantees.md", "tools.docs.safety"),
    Document("client/intertie/sdk/sync_methods.py", "tools.sync_methods"),
)


def main(arguments: Sequence[str]) -> int:
    """Write all documents, or compare them."""
    parser = argparse.ArgumentParser(prog="python -m tools.generated", description=__doc__)
    parser.add_argument("--check", action="store_true", help="compare, write nothing")
    options = parser.parse_args(arguments)
    stale = [document for document in GENERATED if not refresh(document, check=options.check)]
    if stale:
        print(f"stale: {', '.join(document.path for document in stale)}\nrun: make docs")
    return 1 if stale else 0


def refresh(document: Document, *, check: bool) -> bool:
    """Update a document, or with `check` print its diff. Return whether it is now current."""
    text = produce(document)
    path = ROOT / document.path
    files = {path: text}
    if document.is_directory:
        files = dict.fromkeys(path.glob("[!.]*.*"), "")
        files |= {path / name: page for name, page in json.loads(text).items()}
    results = [_refresh_file(*file, document.module, check=check) for file in files.items()]
    return all(results)


def _refresh_file(path: Path, text: str, module: str, *, check: bool) -> bool:
    """Update or compare one file. A file without text is no longer generated, and is removed."""
    present = path.read_text(encoding="utf-8") if path.exists() else ""
    if present == text:
        return True
    if not check and not text:
        path.unlink()
        return True
    if not check:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        return True
    names = (str(path.relative_to(ROOT)), f"python -m {module}")
    sys.stdout.writelines(
        difflib.unified_diff(present.splitlines(True), text.splitlines(True), *names)
    )
    return False


def produce(document: Document) -> str:
    """Run the module and return what it prints."""
    command = [sys.executable, "-m", document.module]
    done = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True)
    if done.returncode != 0:
        sys.exit(f"{' '.join(command[1:])} failed to generate {document.path}:\n{done.stderr}")
    return done.stdout


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
