"""Format the help of commands, so that an option looks the same wherever it appears."""

import inspect
import re
from typing import Any

from typer.core import TyperCommand

from intertie.cli.stability import command_labels, explain_labels, option_labels, with_labels
from intertie.cli.suggestions import suggest_option

_FLAGS_BY_METAVAR = {
    "DIR": "--dir --state",
    "DURATION": "--deadline --for --max-age --time --ttl",
    "FILE": "--from-file --guests --html --out --policy --regions --task",
    "HOST:PORT": "--join-endpoint",
    "N": "--agents --count --cpu --devices --exit-code --jobs --limit --low-balance-percent --max "
    "--max-uses --min --port --rank --replicas --run --seed --seeds --tail --to --weight",
    "AMOUNT": "--hardware-cost --monthly-budget --monthly-cost",
    "SIZE": "--memory",
    "TEXT": "--action --actor --address --attest --reason --subject",
    "TIME": "--expires --since --until",
    "YYYY-MM": "--month",
}
METAVARS = {flag: name for name, flags in _FLAGS_BY_METAVAR.items() for flag in flags.split()}
"""The placeholder of an option that declares none. Any other option uses its name in upper case."""

_CHOICES = re.compile(r"[<\[]([\w-]+(?:\|[\w-]+)+)[>\]]")


def path_of(ctx: Any) -> str:  # noqa: ANN401 - as in typer
    """Return the name of the current subcommand, such as `task rerun`."""
    return str(ctx.command_path.removeprefix(ctx.find_root().command_path).strip())


def help_rows(command: Any, ctx: Any, kind: str) -> list[tuple[str, str]]:  # noqa: ANN401 - as in typer
    """Return the label and description of each visible parameter of a kind: option or argument."""
    rows = []
    for param in command.get_params(ctx):
        if param.param_type_name == kind and (record := param.get_help_record(ctx)):
            label, text = record
            if choices := not param.metavar and _CHOICES.search(label):
                text = f"One of: {choices[1].replace('|', ', ')}. {text}"
            text = with_labels(text, option_labels(path_of(ctx), param.opts[0]))
            rows.append((_option_label(param) if kind == "option" else argument_name(param), text))
    return rows


def argument_name(param: Any) -> str:  # noqa: ANN401 - as in typer
    """Return an argument as the usage line shows it: `ID`, `[ID]` or `[ID]...`."""
    name = str(param.metavar or param.name.upper()).strip("[].")
    return (name if param.required else f"[{name}]") + ("..." if param.nargs != 1 else "")


def _option_label(param: Any) -> str:  # noqa: ANN401 - as in typer
    flag = next(name for name in param.opts if name.startswith("--"))
    label = ", ".join([*(name for name in param.opts if not name.startswith("--")), flag])
    if param.is_flag:
        return " / ".join([label, *param.secondary_opts])
    return f"{label} {param.metavar or METAVARS.get(flag) or flag[2:].upper().replace('-', '_')}"


def write_parameters(command: Any, ctx: Any, formatter: Any) -> None:  # noqa: ANN401 - as in typer
    """Write the sections `Arguments` and `Options` of a command's help."""
    for kind in ("argument", "option"):
        if rows := help_rows(command, ctx, kind):
            with formatter.section(f"{kind.title()}s"):
                formatter.write_dl(rows)


class Command(TyperCommand):
    """A command whose help uses the shared placeholders, such as FILE."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401 - as in typer
        """Parse the arguments, and say what replaces an unknown option."""
        try:
            return super().parse_args(ctx, args)
        except Exception as exc:  # Typer does not export the class NoSuchOption.
            word = getattr(exc, "option_name", "")
            flags = {flag for param in self.params for flag in param.opts}
            if word not in flags and (advice := suggest_option(word, flags)):
                ctx.fail(f"No such option: {word}. {advice}")
            raise

    def collect_usage_pieces(self, ctx: Any) -> list[str]:  # noqa: ANN401, ARG002 - as in typer
        """Return the words of the usage line."""
        arguments = (param for param in self.params if param.param_type_name == "argument")
        return ["[OPTIONS]", *map(argument_name, arguments)]

    def get_short_help_str(self, limit: int = 45) -> str:  # noqa: ARG002 - as in typer
        """Return the whole first sentence, which the list of commands wraps."""
        return " ".join(re.split(r"(?<=\.)\s", self.help or "")[0].split())

    def format_help_text(self, ctx: Any, formatter: Any) -> None:  # noqa: ANN401 - as in typer
        """Write the description. Examples are not wrapped, so that they can be copied."""
        summary, *details = inspect.cleandoc(self.help or "").split("\n\n")
        for paragraph in (summary, *explain_labels(command_labels(path_of(ctx))), *details):
            formatter.write_paragraph()
            with formatter.indentation():
                formatter.write_text("\b\n" * paragraph.startswith("Example:") + paragraph)

    def format_options(self, ctx: Any, formatter: Any) -> None:  # noqa: ANN401 - as in typer
        """Write the arguments and options."""
        write_parameters(self, ctx, formatter)
