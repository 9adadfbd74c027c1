"""Parse a bash script far enough to find its pipelines, and the statements around them."""

from dataclasses import dataclass, field

from edge_agent.sandbox.shell_tokens import ShellToken, UnknownSyntaxError, tokenize

_CASE_ITEM_ENDS = (";;", ";&", ";;&")
_BLOCK_ENDS = ("", ")", "}", "then", "elif", "else", "fi", "do", "done", "esac", *_CASE_ITEM_ENDS)
_COMMAND_ENDS = ("", "\n", ";", "&", "&&", "||", "|", "|&", "(", ")", *_CASE_ITEM_ENDS)


@dataclass
class ShellPipeline:
    """One command, or several that are joined by `|`. Offsets count characters of the script."""

    start: int
    end: int = 0
    has_pipe: bool = False
    is_negated: bool = False
    bodies: list[list[Statement]] = field(default_factory=list)
    """The branches, loop bodies and groups within its commands, without their conditions."""
    functions: list[list[Statement]] = field(default_factory=list)


@dataclass
class Statement:
    """Pipelines that are joined by `&&` or `||`."""

    pipelines: list[ShellPipeline]
    has_or: bool = False
    is_background: bool = False


def parse(script: str) -> list[Statement]:
    """Return the top-level statements of a script.

    Raises:
        UnknownSyntaxError: The script is invalid, or has unsupported syntax such as `coproc`.
    """
    return _Parser(tokenize(script)).read_block("")


class _Parser:
    def __init__(self, tokens: list[ShellToken]) -> None:
        self.tokens = tokens
        self.index = 0

    def read_block(self, *ends: str) -> list[Statement]:
        """Read statements and the keyword after them, which must be one of `ends`."""
        statements = []
        self._skip_lines()
        while self._next() not in _BLOCK_ENDS:
            statements.append(self._read_statement())
            self._skip_lines()
        if not self._accept(*ends):
            raise UnknownSyntaxError
        return statements

    def _read_statement(self) -> Statement:
        statement = Statement([self._read_pipeline()])
        while self._accept("&&", "||"):
            statement.has_or |= self._previous().text == "||"
            self._skip_lines()
            statement.pipelines.append(self._read_pipeline())
        if self._accept(";", "&"):
            statement.is_background = self._previous().text == "&"
        return statement

    def _read_pipeline(self) -> ShellPipeline:
        pipeline = ShellPipeline(self.tokens[self.index].start)
        while self._accept("!", "time"):
            pipeline.is_negated |= self._previous().text == "!"
        self._read_command(pipeline)
        while self._accept("|", "|&"):
            pipeline.has_pipe = True
            self._skip_lines()
            self._read_command(pipeline)
        pipeline.end = self._previous().end
        return pipeline

    def _read_command(self, pipeline: ShellPipeline) -> None:
        bodies = self._read_compound()
        if bodies is not None:
            pipeline.bodies += bodies
            # Only redirections can follow, or the keyword that ends the enclosing block.
            while self._next() not in (*_COMMAND_ENDS, *_BLOCK_ENDS):
                self.index += 1
            return
        if self._next() in (*_COMMAND_ENDS, "coproc"):
            raise UnknownSyntaxError
        is_function = self._accept("function") and self._accept(self._next())
        while not is_function and self._next() not in _COMMAND_ENDS:
            self.index += 1
        if self._accept("("):
            self.read_block(")")
            is_function = True
        if is_function:
            self._skip_lines()
            definition = ShellPipeline(pipeline.start)
            self._read_command(definition)
            pipeline.functions += definition.bodies

    def _read_compound(self) -> list[list[Statement]] | None:
        """Return the bodies of the next command, or None if it is a simple command."""
        if self._accept("{", "("):
            return [self.read_block("}", ")")]
        if self._accept("if"):
            return self._read_if()
        if self._accept("case"):
            return self._read_case()
        if self._accept("while", "until"):
            self.read_block("do")
            return [self.read_block("done")]
        if self._accept("for", "select"):
            self._skip_past("do")
            return [self.read_block("done")]
        if self._accept("[["):
            self._skip_past("]]")
            return []
        return None

    def _read_if(self) -> list[list[Statement]]:
        bodies = []
        while self._previous().text in ("if", "elif"):
            self.read_block("then")
            bodies.append(self.read_block("elif", "else", "fi"))
        if self._previous().text == "else":
            bodies.append(self.read_block("fi"))
        return bodies

    def _read_case(self) -> list[list[Statement]]:
        bodies = []
        self._skip_past("in")
        while self._previous().text != "esac":
            self._skip_lines()
            if not self._accept("esac"):
                self._skip_past(")")
                bodies.append(self.read_block("esac", *_CASE_ITEM_ENDS))
        return bodies

    def _skip_past(self, text: str) -> None:
        while not self._accept(text):
            if not self._next():
                raise UnknownSyntaxError
            self.index += 1

    def _skip_lines(self) -> None:
        while self._next() == "\n":
            self.index += 1

    def _accept(self, *texts: str) -> bool:
        is_next = self._next() in texts
        if is_next and self._next():
            self.index += 1
        return is_next

    def _next(self) -> str:
        return self.tokens[self.index].text

    def _previous(self) -> ShellToken:
        return self.tokens[self.index - 1]
