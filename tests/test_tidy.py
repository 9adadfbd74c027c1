"""House rules that no linter knows (CONTRIBUTING.md), over the files that git would commit."""

import ast
import re
import subprocess
from collections.abc import Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PRODUCTION = ("intertie", "federation", "regional", "edge_agent")
CODE = (*PRODUCTION, "tests", "tools", "bench", "examples")
GENERATED = "intertie/api/"
THIS_FILE = "tests/test_tidy.py"

MAX_FUNCTION_LINES = 70

VAGUE_NAMES = {"utils", "util", "helpers", "helper", "common", "manager", "managers", "misc"}


@cache
def tracked() -> tuple[str, ...]:
    """Files that git tracks or would track, relative to the root."""
    listing = subprocess.run(
        ["git", "ls-files", "--cached", "--others", "--exclude-standard"],
        cwd=ROOT,
        check=True,
        capture_output=True,
        text=True,
    )
    return tuple(
        name for name in sorted(set(listing.stdout.splitlines())) if (ROOT / name).is_file()
    )


def python_files(*directories: str) -> Iterator[tuple[str, str]]:
    """Name and text of every Python file below `directories` that is written by hand."""
    for name in tracked():
        wanted = name.endswith(".py") and name.startswith(tuple(f"{f}/" for f in directories))
        if wanted and not name.startswith(GENERATED):
            yield name, (ROOT / name).read_text(encoding="utf-8")


@cache
def parsed(name: str) -> ast.Module:
    return ast.parse((ROOT / name).read_text(encoding="utf-8"), filename=name)


def functions(name: str) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    for node in ast.walk(parsed(name)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node


def complain(offences: list[str], remedy: str) -> None:
    """Fail with every offence, one a line, and what to do."""
    assert not offences, remedy + ":\n  " + "\n  ".join(offences)


def test_no_module_has_a_vague_name() -> None:
    offences = [
        name
        for name, _ in python_files(*CODE)
        if VAGUE_NAMES & {part.removesuffix(".py") for part in Path(name).parts}
    ]
    complain(offences, "name a module after the one idea that it holds")


def test_every_module_opens_with_a_docstring() -> None:
    offences = [name for name, _ in python_files(*CODE) if not ast.get_docstring(parsed(name))]
    complain(offences, "say what the file is for and what it must not do")


def test_no_function_is_longer_than_the_limit() -> None:
    offences = [
        f"{name}:{function.lineno} {function.name}: {length} lines"
        for name, _ in python_files(*CODE)
        for function in functions(name)
        if (length := (function.end_lineno or 0) - function.lineno + 1) > MAX_FUNCTION_LINES
    ]
    complain(offences, f"split functions beyond {MAX_FUNCTION_LINES} lines")


def test_nothing_is_left_for_later_in_the_code() -> None:
    mark = re.compile(r"\b(TODO|FIXME|XXX)\b")
    offences = [
        f"{name}:{number}"
        for name in tracked()
        if name.endswith((".py", ".proto", ".toml", ".yaml", "Makefile")) and name != THIS_FILE
        for number, line in enumerate((ROOT / name).read_text(encoding="utf-8").splitlines(), 1)
        if mark.search(line)
    ]
    complain(offences, "do it now, or file an issue and say in docs/status.md what is missing")


def test_every_silenced_check_gives_its_reason() -> None:
    silencer = re.compile(r"#\s*(type:\s*ignore|noqa|mypy:|ruff:)(?P<rest>.*)")
    reason = re.compile(r"[-#]\s+\S.{3,}")
    offences = [
        f"{name}:{number}: {line.strip()}"
        for name, text in python_files(*CODE)
        if name != THIS_FILE
        for number, line in enumerate(text.splitlines(), 1)
        if (found := silencer.search(line)) and not reason.search(found["rest"])
    ]
    complain(offences, "write why after the code: `# noqa: ANN401 - any value may come`")


def test_no_line_is_hidden_from_coverage() -> None:
    offences = [
        name
        for name, text in python_files(*CODE)
        if re.search(r"pragma:\s*no\s*(cover|branch)", text) and name != THIS_FILE
    ]
    complain(offences, "test it or remove it")


def test_no_file_names_a_path_of_one_machine() -> None:
    machine_path = re.compile(r"(?<![\w.~}])/(work|root|home/[a-z]+)/")
    offences = [
        f"{name}:{number}"
        for name in tracked()
        if name != THIS_FILE and not name.endswith((".binpb", ".npz", ".gz", ".png"))
        for number, line in enumerate((ROOT / name).read_text("utf-8", "replace").splitlines(), 1)
        if machine_path.search(line)
    ]
    complain(offences, "use a path relative to the file, a temporary directory or a setting")


def test_tests_wait_for_conditions_and_never_sleep() -> None:
    offences = [
        f"{name}:{call.lineno}"
        for name, _ in python_files("tests")
        if not name.startswith("tests/support/")  # implements waiting and simulates delays
        for call in ast.walk(parsed(name))
        if isinstance(call, ast.Call)
        and ast.unparse(call.func) in {"time.sleep", "asyncio.sleep", "sleep"}
        and not (len(call.args) == 1 and ast.unparse(call.args[0]) in {"0", "0.0"})
    ]
    complain(offences, "use tests.support.waiting: eventually, consistently, let_pass")


def test_production_code_waits_in_no_way_that_swallows_a_cancellation() -> None:
    offences = [
        name
        for name, text in python_files(*PRODUCTION)
        if re.search(r"asyncio(\.| import .*)wait_for\b", text)
    ]
    complain(offences, "use asyncio.timeout: in Python 3.11 wait_for may lose a cancellation")


def test_the_protocol_directory_holds_no_python() -> None:
    offences = [name for name in tracked() if name.startswith("proto/") and name.endswith(".py")]
    complain(offences, "an __init__.py in proto/ would hide Google's proto-plus")


def test_every_directory_of_production_code_is_a_package() -> None:
    directories = {
        parent
        for name in tracked()
        if name.endswith(".py") and name.startswith(tuple(f"{p}/" for p in PRODUCTION))
        for parent in Path(name).parents
        if parent != Path()
    }
    offences = [str(f) for f in sorted(directories) if not (ROOT / f / "__init__.py").exists()]
    complain(offences, "add an __init__.py with one sentence")
