"""Every command, option, setting and task field that is mentioned to users exists.

The tests scan the documentation, the examples and all strings in the code (help, remedies).
"""

import ast
import importlib
import re
import tomllib
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import get_args

import pytest
import typer
import yaml
from pydantic import BaseModel
from typer.core import TyperCommand, TyperGroup
from typer.main import get_group

from intertie.base.values import fields, is_value
from intertie.cli.app import COMMANDS, app
from intertie.formats.specfile import spec_from_dict
from intertie.model.spec import TaskSpec

ROOT = Path(__file__).resolve().parents[3]
SERVICES = ("federation", "regional", "edge_agent")
PACKAGES = (*SERVICES, "serverlib", "servercli", "twin", "devcluster", "bench", "tools", "certs")
PATTERNS = (
    *("*.md", "Makefile", "docs/**/*.md", "certs/*.md", "client/*.md"),
    "proto/intertie/**/*.proto",
    *(f"examples/**/*.{suffix}" for suffix in ("md", "yaml", "toml", "py")),
    *(f"{package}/**/*.py" for package in ("client/intertie", *PACKAGES)),
)
COMMAND_PATTERNS = (
    *(f"deploy/**/*.{suffix}" for suffix in ("yaml", "yml", "json", "txt", "tpl")),
    *(f"{package}/console/**/*.html" for package in ("serverlib", "federation", "regional")),
    "serverlib/console/**/*.po",
)
"""Files that are checked only for commands."""
CLI = get_group(app)
Command = TyperCommand | TyperGroup

_IN_TEXT = re.compile(
    r"(?:(?<![\w./-])|(?<=bin/))intertie +(.+?)(?=[`);#]|[.,:]\s|[.,:]?$| [|&>])",
    re.MULTILINE,
)
_WITHOUT_PREFIX = re.compile(rf"`((?:{'|'.join(COMMANDS)})\s+[a-z-][^`]*)`")
_NOT_COMMANDS = (
    *("import", "itself", "command", "high water", "federation session ended"),
    *("deploy/helm", "log key rotation", "refresh v1", "rejoin v1", "project update X --max-X"),
    "intertie samenet",
)
"""Prose, log messages and other text that the patterns above match by accident."""
_END_OF_TEXT = re.compile(r'</\w+>|\.?[]"]+,?$|[^\x00-\x7f]', re.MULTILINE)
"""What ends a command in HTML, JSON and translations."""
_FENCED = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.DOTALL | re.MULTILINE)


@cache
def texts() -> Mapping[str, str]:
    """Return each file's text. For Python files, return the strings with X for each placeholder."""
    found = {}
    assert [pattern for pattern in PATTERNS if not any(ROOT.glob(pattern))] == []
    for path in sorted(path for pattern in PATTERNS for path in ROOT.glob(pattern)):
        text = path.read_text(encoding="utf-8")
        if path.suffix == ".py":
            text = "\n".join(_strings(ast.parse(text)))
        found[str(path.relative_to(ROOT))] = text.replace("\\\n", " ")
    return found


def _strings(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.JoinedStr):
        yield "".join(str(v.value) if isinstance(v, ast.Constant) else "X" for v in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    else:
        for child in ast.iter_child_nodes(node):
            yield from _strings(child)


def blocks(*languages: str) -> Iterator[tuple[str, str]]:
    for file, text in texts().items():
        yield from ((file, body) for kind, body in _FENCED.findall(text) if kind in languages)


@cache
def _subcommand(group: TyperGroup, name: str) -> Command | None:
    found = group.get_command(typer.Context(group), name)
    return found if isinstance(found, Command) else None


def usage_errors(line: str, command: Command = CLI, *, complete: bool = False) -> Iterator[str]:
    """Yield the CLI's usage errors. Upper case is a placeholder; `a|b` is a choice."""
    words = re.sub(r"\"[^\"]*\"|'[^']*'", "X", line).replace("\\|", "|").split()
    params = command.get_params(typer.Context(command, help_option_names=["-h", "--help"]))
    options = {flag: param for param in params for flag in (*param.opts, *param.secondary_opts)}
    while words and words[0] != "--":
        word = words.pop(0).strip("[]")
        if re.fullmatch(r"-[a-z]{2,}", word) and all(
            f"-{letter}" in options for letter in word[1:]
        ):
            continue
        if flag := re.match(r"--?[a-z][a-z0-9-]*", word):
            if flag[0] not in options:
                yield f"no option {flag[0]}"
            elif word == flag[0] and not getattr(options[word], "is_flag", False):
                del words[:1]
        elif isinstance(command, TyperGroup):
            for name in word.split("|") if word.islower() else ():
                if below := _subcommand(command, name):
                    yield from usage_errors(" ".join(words), below, complete=complete)
                else:
                    yield f"no command {name}"
            return
    for name, param in options.items():
        is_given = any(spelling in line for spelling in param.opts)
        if complete and param.required and name.startswith("--") and not is_given:
            yield f"{name} is missing"


@pytest.mark.parametrize(
    "line", ["pool nodes", "task list --every", "task list --context a", "pool run evict ID"]
)
def test_invalid_command_line_is_detected(line: str) -> None:
    [found] = _IN_TEXT.findall(f"Try it (intertie {line}).")
    assert list(usage_errors(found, complete=True))


def texts_with_commands() -> dict[str, str]:
    """Return the text of each file that can name a command, except the changelog of old names."""
    found = {file: text for file, text in texts().items() if file != "CHANGELOG.md"}
    for path in sorted(path for pattern in COMMAND_PATTERNS for path in ROOT.glob(pattern)):
        text = path.read_text(encoding="utf-8").replace('"\n"', "").replace("\\\n", " ")
        text = re.sub(r"\{\{.*?\}\}", "X", text)
        found[str(path.relative_to(ROOT))] = _END_OF_TEXT.sub("`", text)
    return found


def _inner_groups(group: TyperGroup) -> Iterator[tuple[str, TyperGroup]]:
    for name in group.list_commands(typer.Context(group)):
        if isinstance(below := _subcommand(group, name), TyperGroup):
            yield name, below


def test_a_command_is_named_with_its_top_level_group() -> None:
    """`node show` would send the reader to a command that does not exist."""
    partial = [
        f"{name} {command}"
        for _, top in _inner_groups(CLI)
        for name, group in _inner_groups(top)
        for command in group.list_commands(typer.Context(group))
        if name not in COMMANDS and name != "circuit-breaker"
    ]
    pattern = re.compile(rf"`({'|'.join(partial)})[` ]")
    problems = {file: pattern.findall(text) for file, text in texts_with_commands().items()}
    assert not {file: found for file, found in problems.items() if found}


def test_every_command_and_option_exists() -> None:
    problems = []
    for file, text in texts_with_commands().items():
        unwrapped = re.sub(r"`intertie\s[^`]*`", lambda span: str(span[0]).replace("\n", " "), text)
        for line in _IN_TEXT.findall(unwrapped) + _WITHOUT_PREFIX.findall(text):
            if not line.startswith(_NOT_COMMANDS):
                problems += [f"{file}: {line}: {problem}" for problem in usage_errors(line)]
    assert not problems, "\n".join(problems)


def test_commands_in_code_blocks_have_their_required_options() -> None:
    problems = [
        f"{file}: {line}: {problem}"
        for file, body in blocks("sh", "console")
        for line in re.findall(r"^ *(?:\S*\$ )?intertie ([^#|&\n]+)", body, re.MULTILINE)
        for problem in usage_errors(line, complete=True)
    ]
    assert not problems, "\n".join(problems)


def test_every_make_target_module_and_script_exists() -> None:
    targets = re.findall(r"^([\w-]+):", texts()["Makefile"], re.MULTILINE)
    commands = [*blocks("sh", "console")]
    commands += [(f, span) for f, t in texts().items() for span in re.findall("`(make [^`]*)`", t)]
    problems = [
        f"{file}: make {target}"
        for file, text in commands
        for target in re.findall(r"(?:^|[$&] )make ([a-z][\w-]*)", text, re.MULTILINE)
        if target not in targets and not file.startswith("examples/ci-build")
    ]
    for file, text in texts().items():
        for module in re.findall(r"python3? -m ([a-z_]+(?:\.\w+)*)", text):
            if module.partition(".")[0] in ("intertie", "tests", *PACKAGES) and module.islower():
                root = ROOT / "client" if module.startswith("intertie") else ROOT
                path = root / module.replace(".", "/")
                if not (path.with_suffix(".py").exists() or (path / "__main__.py").exists()):
                    problems.append(f"{file}: python -m {module}")
        named = re.findall(r"(?<![\w/])(?:examples|bench|docs)/[\w/-]+\.(?:py|yaml|toml|md)", text)
        problems += [
            f"{file}: {path}" for path in named if path.islower() and not (ROOT / path).exists()
        ]
    assert not problems, "\n".join(problems)


def _keys(model: type, prefix: str = "") -> Iterator[str]:
    """Yield the dotted paths of all fields of a configuration or task model."""
    if is_value(model):
        hints = {field.name: field.type for field in fields(model)}
    elif isinstance(model, type) and issubclass(model, BaseModel):
        hints = {name: field.annotation for name, field in model.model_fields.items()}
    else:
        return
    for name, hint in hints.items():
        yield prefix + name
        for inner in get_args(hint) or (hint,):
            yield from _keys(inner, f"{prefix}{name}.")


@cache
def settings() -> list[set[str]]:
    return [set(_keys(importlib.import_module(f"{name}.config").Config)) for name in SERVICES]


def test_every_configuration_example_fits_one_service() -> None:
    for file, body in blocks("toml"):
        given = tomllib.loads(body)
        if given.keys() & {"project", "rule", "registry"}:  # pyproject, log rules, registries.conf
            continue
        unknown = []
        for known in settings():
            sections = {key.rpartition(".")[0] for key in known} & given.keys()
            inner = {
                f"{s}.{key}" for s in sections if isinstance(given[s], dict) for key in given[s]
            }
            named = {key for key in inner if key.startswith("volumes.") and "volumes" in known}
            unknown.append((given.keys() | inner) - known - named)
        assert not min(unknown, key=len), file


def test_every_setting_and_task_field_in_the_documentation_exists() -> None:
    known = set(_keys(TaskSpec)).union(*settings())
    sections = {key.rpartition(".")[0] for key in known} - set(PACKAGES)
    problems = [
        f"{file}: {section}.{key}"
        for file, text in texts().items()
        if file.endswith(".md") and file != "CHANGELOG.md"
        for section, key in re.findall(r"(?:`|--set )([a-z_.]+)\.([a-z_]+)[`:= ]", text)
        if section in sections and f"{section}.{key}" not in known
        if key not in {"py", "md", "toml", "yaml", "json", "csv", "key", "proto"}
    ]
    assert not problems, "\n".join(problems)


def test_every_task_file_and_fragment_is_valid() -> None:
    files = [(file, text) for file, text in texts().items() if file.endswith(".yaml")]
    for file, body in (*files, *blocks("yaml")):
        if body.startswith(("# Kubernetes:", "# SkyPilot:")):  # shown for comparison
            continue
        for given in yaml.safe_load_all(body):
            if isinstance(given, dict) and given.keys() & set(_keys(TaskSpec)):
                spec_from_dict(given | {"run": {"command": ["true"]} | given.get("run", {})}, file)
