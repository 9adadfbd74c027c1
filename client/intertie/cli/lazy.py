"""A command group that imports each command only when it runs.

`intertie --help` and `intertie version` must be fast, but most commands import gRPC. The group
therefore lists commands from a table of names and help lines.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from itertools import takewhile
from typing import Any

import typer
from typer.core import TyperCommand, TyperGroup
from typer.main import get_command, get_group

from intertie.cli.help import Command, path_of, write_parameters
from intertie.cli.stability import command_labels, with_labels
from intertie.cli.suggestions import suggest_command
from intertie.errors import Reason, error

_COMMAND = "intertie.command"
_MAX_SUMMARY_CHARS = 200


class _WithCommand(Command):
    """A command whose arguments after `--` are a program to run. See `command_of`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401 - as in typer
        """Remove the program before the other arguments are parsed."""
        if "--" in args:
            at = args.index("--")
            ctx.meta[_COMMAND], args = args[at + 1 :], args[:at]
        ctx.allow_extra_args = True
        # The parser would first complain about the program's own options.
        words = list(takewhile(lambda word: not word.startswith("-"), args))
        max_words = sum(param.param_type_name == "argument" for param in self.params)
        if len(words) > max_words or super().parse_args(ctx, args):
            ctx.fail("Too many arguments. To run a command, write -- before it.")
        return []

    def collect_usage_pieces(self, ctx: Any) -> list[str]:  # noqa: ANN401 - as in typer
        """Add the program to the usage line."""
        return [*super().collect_usage_pieces(ctx), "[-- COMMAND...]"]


def command_of(ctx: typer.Context) -> list[str]:
    """Return the arguments after `--`."""
    return list(ctx.meta.get(_COMMAND, ()))


@dataclass(frozen=True, slots=True)
class CommandEntry:
    """The location and help line of a command.

    `attribute` names a `typer.Typer` (a group) or a function (a command) in `module`. A command
    that `takes_command` receives a program and its arguments after `--`; see `command_of`.
    """

    module: str
    attribute: str
    help: str
    panel: str = "Commands"
    takes_command: bool = False

    @cache  # noqa: B019 - the entries are constants
    def load(self, name: str) -> Any:  # noqa: ANN401 - typer's own copy of click has no public name
        """Import the command."""
        target = getattr(import_module(self.module), self.attribute)
        if isinstance(target, typer.Typer):
            _use_plain_help(target)
            command: Any = get_group(target)
        else:
            single = typer.Typer(add_completion=False, rich_markup_mode=None)
            single.command(name, cls=_WithCommand if self.takes_command else Command)(target)
            command = get_command(single)
        command.name = name
        return command


def _use_plain_help(app: typer.Typer) -> None:
    app.rich_markup_mode = None
    app.info.cls = app.info.cls or LazyGroup
    for command in app.registered_commands:
        command.cls = Command
    for group in app.registered_groups:
        assert group.typer_instance is not None, "set by add_typer"
        _use_plain_help(group.typer_instance)


class LazyGroup(TyperGroup):
    """A group whose commands are listed in `entries`, which a subclass sets."""

    entries: Mapping[str, CommandEntry] = {}
    _listing = False

    def list_commands(self, ctx: Any) -> list[str]:  # noqa: ANN401 - as in typer
        """Return the names of the registered commands, followed by those in `entries`."""
        return [*super().list_commands(ctx), *self.entries]

    def get_command(self, ctx: Any, cmd_name: str) -> Any:  # noqa: ANN401 - as in typer
        """Import and return a command. While listing, return a stub with only its help line."""
        entry = self.entries.get(cmd_name)
        if entry is None:
            return super().get_command(ctx, cmd_name)
        if self._listing:
            return TyperCommand(cmd_name, help=entry.help)
        return entry.load(cmd_name)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:  # noqa: ANN401 - as in typer
        """Find a command, or fail with the one that was probably meant."""
        names = self.list_commands(ctx)
        if args[0] not in names and not ctx.resilient_parsing:
            group = path_of(ctx)
            if meant := suggest_command(group, args[0], names):
                message = f"No such command {args[0]!r}. Did you mean `{meant}`?"
                raise error(Reason.INVALID_FIELD, message)
        return super().resolve_command(ctx, args)

    def format_help(self, ctx: Any, formatter: Any) -> None:  # noqa: ANN401 - as in typer
        """Write the help without importing the commands."""
        with self._only_listing():
            super().format_help(ctx, formatter)

    def format_options(self, ctx: Any, formatter: Any) -> None:  # noqa: ANN401 - as in typer
        """Write the options and the commands."""
        write_parameters(self, ctx, formatter)
        self.format_commands(ctx, formatter)

    def format_commands(self, ctx: Any, formatter: Any) -> None:  # noqa: ANN401 - as in typer
        """List the commands, grouped by panel."""
        panels: dict[str, list[tuple[str, str]]] = {}
        for name in self.list_commands(ctx):
            if entry := self.entries.get(name):
                panel = entry.panel
                summary = entry.help
            else:
                panel = "Commands"
                summary = self.commands[name].get_short_help_str(_MAX_SUMMARY_CHARS)
            labels = command_labels(f"{path_of(ctx)} {name}".strip())
            panels.setdefault(panel, []).append((name, with_labels(summary, labels)))
        for panel, rows in panels.items():
            with formatter.section(panel):
                formatter.write_dl(rows)

    def shell_complete(self, ctx: Any, incomplete: str) -> Any:  # noqa: ANN401 - as in typer
        """Complete names without importing the commands."""
        with self._only_listing():
            return super().shell_complete(ctx, incomplete)

    @contextmanager
    def _only_listing(self) -> Iterator[None]:
        self._listing = True
        try:
            yield
        finally:
            self._listing = False


def lazy_group(commands: Mapping[str, CommandEntry], description: str) -> typer.Typer:
    """Return a group that consists of a table of commands."""

    class Group(LazyGroup):
        entries = commands

    return typer.Typer(cls=Group, no_args_is_help=True, help=description)
