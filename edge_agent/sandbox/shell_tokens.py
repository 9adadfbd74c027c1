"""Split a bash script into words and operators, without its comments and here-documents.

Quotes and substitutions are part of their word, so a `|` within them is not an operator.
"""

import re
from dataclasses import dataclass

_BLANKS = re.compile(r"(?:[ \t]|\\\n)*(?:#[^\n]*)?")
_OPERATOR = re.compile(r"\n|;;&|;;|;&|&&|\|\||\|&|<<<|<<-?|&>|[<>]&|>\||[<>](?!\()|[;&|()]")
_LITERAL = re.compile(r"\$\$|'[^']*'|\$'(?:\\.|[^'\\])*'", re.DOTALL)
_ESCAPE_OR_BACKTICKS = re.compile(r"\\.|`(?:\\.|[^`\\])*`", re.DOTALL)
_WORD_LIST = re.compile(r"[<>=?*+@]\(")
"""The start of a process substitution, an array or an extended pattern."""


class UnknownSyntaxError(Exception):
    """A script is invalid, or has syntax that is not supported here."""


@dataclass(frozen=True)
class ShellToken:
    """A word or an operator, and its offsets in the script. The last token has no text."""

    text: str
    start: int
    end: int


def tokenize(script: str) -> list[ShellToken]:
    """Return the tokens of a script.

    Raises:
        UnknownSyntaxError: The end of a quote, substitution or here-document was not found.
    """
    return _Scanner(script).read_tokens(until="")


class _Scanner:
    def __init__(self, script: str) -> None:
        self.script = script
        self.position = 0

    def read_tokens(self, until: str) -> list[ShellToken]:
        tokens: list[ShellToken] = []
        document_ends: list[str] = []
        depth = 0
        while True:
            token = self._read_token()
            if token.text == until and (depth == 0 or not until):
                return [*tokens, token]
            # The patterns of `case` have unpaired parentheses, which hide a substitution's end.
            if not token.text or (until and token.text == "case"):
                raise UnknownSyntaxError
            if tokens and tokens[-1].text in ("<<", "<<-"):
                indent = r"\t*" if tokens[-1].text == "<<-" else ""
                delimiter = re.sub(r"""['"\\]""", "", token.text)
                document_ends.append(f"^{indent}{re.escape(delimiter)}$")
            if token.text == "(":
                depth += 1
            elif token.text == ")":
                depth -= 1
            elif token.text == "\n":
                while document_ends:
                    self._skip_document(document_ends.pop(0))
            tokens.append(token)

    def _read_token(self) -> ShellToken:
        self._skip(_BLANKS)
        start = self.position
        if not (self._skip_arithmetic("((") or self._skip(_OPERATOR)):
            self._skip_word()
        return ShellToken(self.script[start : self.position], start, self.position)

    def _skip_word(self) -> None:
        while self.position < len(self.script):
            if self._skip(_WORD_LIST):
                self.read_tokens(until=")")
            elif self.script[self.position] in " \t\n;&|()<>":
                return
            else:
                self._skip_part(is_quoted=False)

    def _skip_part(self, is_quoted: bool) -> None:
        """Skip one character, or the whole quote or substitution that it starts."""
        if self._skip(_ESCAPE_OR_BACKTICKS) or (not is_quoted and self._skip(_LITERAL)):
            return
        if self._skip_arithmetic("$(("):
            return
        if self._skip_text("$("):
            self.read_tokens(until=")")
        elif self._skip_text("${"):
            self._skip_until("}")
        elif self._skip_text('"'):
            self._skip_until('"')
        elif self.position < len(self.script):
            self.position += 1
        else:
            raise UnknownSyntaxError

    def _skip_until(self, closing: str) -> None:
        while not self._skip_text(closing):
            self._skip_part(is_quoted=closing == '"')

    def _skip_arithmetic(self, opening: str) -> bool:
        """Skip `((1 | 2))`, but not `((a) | b)`, which has nested subshells."""
        start = self.position
        if not self._skip_text(opening):
            return False
        depth = 1
        while depth:
            if self._skip_text("("):
                depth += 1
            elif self._skip_text(")"):
                depth -= 1
            else:
                self._skip_part(is_quoted=False)
        if self._skip_text(")"):
            return True
        self.position = start
        return False

    def _skip_document(self, last_line: str) -> None:
        match = re.compile(last_line, re.MULTILINE).search(self.script, self.position)
        if match is None:
            raise UnknownSyntaxError
        self.position = min(match.end() + 1, len(self.script))

    def _skip(self, pattern: re.Pattern[str]) -> bool:
        match = pattern.match(self.script, self.position)
        if match is not None:
            self.position = match.end()
        return match is not None

    def _skip_text(self, text: str) -> bool:
        is_next = self.script.startswith(text, self.position)
        if is_next:
            self.position += len(text)
        return is_next
