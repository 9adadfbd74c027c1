"""Repository conventions that no linter checks (CONTRIBUTING.md)."""

import ast
import re
import subprocess
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from tests.support.sources import parsed, statements

ROOT = Path(__file__).resolve().parent.parent
PRODUCTION = (
    "client",
    "serverlib",
    "federation",
    "regional",
    "edge_agent",
    "servercli",
    "twin",
    "devcluster",
)
CODE = (*PRODUCTION, "tests", "tools", "bench", "examples", "certs")
GENERATED = "client/intertie/api/"
THIS_FILE = "tests/test_tidy.py"

MAX_FUNCTION_LINES = 70

VAGUE_NAMES = {"utils", "util", "helpers", "helper", "common", "manager", "managers", "misc"}

PER_SERVICE_CLASSES = {
    *("Application", "Config", "Keys", "Timing", "EffectBuffer", "EffectDispatcher"),
    *("BlobSection", "QueueSection", "RetentionSection", "TimingSection"),
    *("DebugServicer", "EnrollmentServicer", "AcknowledgeCircuitBreaker", "FenceRun"),
}
"""Classes that play the same role in several services. Each service may define one."""


@cache
def tracked() -> tuple[str, ...]:
    """Return the files that git tracks or would track, relative to the root."""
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
    """Yield the name and text of every hand-written Python file under `directories`."""
    for name in tracked():
        wanted = name.endswith(".py") and name.startswith(tuple(f"{f}/" for f in directories))
        if wanted and not name.startswith(GENERATED):
            yield name, (ROOT / name).read_text(encoding="utf-8")


def functions(name: str) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    for node in statements(parsed(ROOT / name)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node


def assert_none(violations: list[str], remedy: str) -> None:
    """Fail with the remedy and one line per violation."""
    assert not violations, remedy + ":\n  " + "\n  ".join(violations)


def test_the_checks_read_every_python_file() -> None:
    assert {name.split("/")[0] for name in tracked() if name.endswith(".py")} == set(CODE)


def test_no_module_has_a_vague_name() -> None:
    violations = [
        name
        for name, _ in python_files(*CODE)
        if VAGUE_NAMES & {part.removesuffix(".py") for part in Path(name).parts}
    ]
    assert_none(violations, "name a module after the one idea that it holds")


def test_public_class_names_are_unique() -> None:
    files = defaultdict(list)
    for name, _ in python_files(*PRODUCTION):
        for node in parsed(ROOT / name).body:
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                files[node.name].append(name)
    repeated = {cls: names for cls, names in files.items() if len(names) > 1}
    violations = [
        f"{cls}: {', '.join(names)}"
        for cls, names in repeated.items()
        if cls not in PER_SERVICE_CLASSES or len({Path(n).parts[0] for n in names}) < len(names)
    ]
    assert_none(violations, "give each class a name that a search finds once")
    assert_none(sorted(PER_SERVICE_CLASSES - repeated.keys()), "remove from PER_SERVICE_CLASSES")


def test_every_top_level_directory_says_what_belongs_in_it() -> None:
    directories = {name.partition("/")[0] for name in tracked() if "/" in name and name[0] != "."}
    page = (ROOT / "docs/internals/architecture.md").read_text(encoding="utf-8")
    first_column = " ".join(re.findall(r"^\| (`\w+/`[^|]*) \|", page, re.MULTILINE))
    assert set(re.findall(r"`(\w+)/`", first_column)) == directories, "the source tree"
    violations = [
        name
        for name in sorted(directories)
        if not {f"{name}/README.md", f"{name}/__init__.py"} & set(tracked())
    ]
    assert_none(violations, "add a short README.md, or a package docstring")


def test_no_function_is_longer_than_the_limit() -> None:
    violations = [
        f"{name}:{function.lineno} {function.name}: {length} lines"
        for name, _ in python_files(*CODE)
        for function in functions(name)
        if (length := (function.end_lineno or 0) - function.lineno + 1) > MAX_FUNCTION_LINES
    ]
    assert_none(violations, f"split functions beyond {MAX_FUNCTION_LINES} lines")


def is_compressed(node: ast.IfExp | ast.Assign) -> bool:
    """Return whether a node chains conditional expressions, or assigns three values at once."""
    match node:
        case ast.IfExp(body=ast.IfExp()) | ast.IfExp(orelse=ast.IfExp()):
            return True
        case ast.Assign(targets=[ast.Tuple()], value=ast.Tuple(elts=values)) if len(values) > 2:
            is_enumeration = all(isinstance(value, ast.Constant) for value in values)
            return not (is_enumeration and node.col_offset == 0)
    return False


def test_production_code_is_not_compressed() -> None:
    violations = [
        f"{name}:{node.lineno}"
        for name, _ in python_files(*PRODUCTION)
        for node in ast.walk(parsed(ROOT / name))
        if isinstance(node, ast.IfExp | ast.Assign) and is_compressed(node)
    ]
    assert_none(violations, "write an if statement, and give each assignment its own line")


def test_files_that_ruff_does_not_read_have_no_todo_comments() -> None:
    mark = re.compile(r"\b(TODO|FIXME|XXX)\b")
    violations = [
        f"{name}:{number}"
        for name in tracked()
        if name.endswith((".proto", ".toml", ".yaml", "Makefile"))
        for number, line in enumerate((ROOT / name).read_text(encoding="utf-8").splitlines(), 1)
        if mark.search(line)
    ]
    assert_none(violations, "do it now, or file an issue and say in docs/status.md what is missing")


def test_every_suppressed_check_gives_its_reason() -> None:
    suppression = re.compile(r"#\s*(type:\s*ignore|noqa|mypy:|ruff:)(?P<rest>.*)")
    reason = re.compile(r"[-#]\s+\S.{3,}")
    violations = [
        f"{name}:{number}: {line.strip()}"
        for name, text in python_files(*CODE)
        if name != THIS_FILE
        for number, line in enumerate(text.splitlines(), 1)
        if (found := suppression.search(line)) and not reason.search(found["rest"])
    ]
    assert_none(violations, "write why after the code: `# noqa: ANN401 - any value may come`")


def test_no_line_is_hidden_from_coverage() -> None:
    violations = [
        name
        for name, text in python_files(*CODE)
        if re.search(r"pragma:\s*no\s*(cover|branch)", text) and name != THIS_FILE
    ]
    assert_none(violations, "test it or remove it")


def test_no_file_names_a_machine_specific_path() -> None:
    machine_path = re.compile(r"/(?<![\w.~}]/)(work|root|home/[a-z]+)/")
    violations = [
        f"{name}:{number}"
        for name in tracked()
        if name != THIS_FILE and not name.endswith((".binpb", ".npz", ".gz", ".png"))
        for number, line in enumerate((ROOT / name).read_text("utf-8", "replace").splitlines(), 1)
        if machine_path.search(line)
    ]
    assert_none(violations, "use a path relative to the file, a temporary directory or a setting")


def test_every_page_that_a_file_names_exists() -> None:
    page = re.compile(r"docs/(?<![\w/.-]docs/)[\w/.-]+\.md\b")  # A literal start is faster.
    violations = [
        f"{name}: {path}"
        for name in tracked()
        for path in page.findall((ROOT / name).read_text("utf-8", "replace"))
        if not (ROOT / path).is_file()
    ]
    assert_none(violations, "name the page by its current path")


def test_no_file_looks_for_data_beside_the_checkout() -> None:
    old_path = re.compile(r'\.\./shared|shared/data|"shared" / "data"')
    violations = [
        name
        for name in tracked()
        if name != THIS_FILE and old_path.search((ROOT / name).read_text("utf-8", "replace"))
    ]
    assert_none(violations, "use bench.datasets.DATA, which INTERTIE_DATA sets")


def test_tests_wait_for_conditions_and_never_sleep() -> None:
    violations = [
        f"{name}:{call.lineno}"
        for name, text in python_files("tests")
        if "sleep" in text
        if not name.startswith("tests/support/")  # implements waiting and simulates delays
        for call in ast.walk(parsed(ROOT / name))
        if isinstance(call, ast.Call)
        and ast.unparse(call.func) in {"time.sleep", "asyncio.sleep", "sleep"}
        and not (call.args and ast.unparse(call.args[0]) in {"0", "0.0"})
    ]
    assert_none(violations, "use tests.support.waiting: eventually, consistently, let_pass")


def test_production_code_does_not_use_asyncio_wait_for() -> None:
    violations = [
        name
        for name, text in python_files(*PRODUCTION)
        if re.search(r"asyncio(\.| import .*)wait_for\b", text)
    ]
    assert_none(violations, "use asyncio.timeout: in Python 3.11 wait_for may lose a cancellation")


def test_code_that_keeps_files_does_not_take_an_error_for_absence() -> None:
    method = "(exists|is_file|is_dir|is_symlink)"
    client = ("identity", "sdk", "tree", "cli/audit", "cli/billing")
    servers = ("serverlib", "servercli", "federation", "regional", "edge_agent/run_files")
    violations = [
        name
        for name, text in python_files(*(f"client/intertie/{each}" for each in client), *servers)
        if re.search(rf"(?<!\bentry)\.{method}\(\)|\bPath\.{method}\b", text)
    ]
    assert_none(violations, "use intertie.base.lookup: Path answers False after any error")


def test_the_protocol_directory_holds_no_python() -> None:
    violations = [name for name in tracked() if name.startswith("proto/") and name.endswith(".py")]
    assert_none(violations, "an __init__.py in proto/ would hide Google's proto-plus")
