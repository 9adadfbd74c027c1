"""Errors in the language of a page.

Servers and parsers write their errors in English. `locales/LOCALE.errors.po` has their texts as
templates, with `{}` for each value. An error without a template is shown as the translated meaning
of its reason, followed by the English text.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from intertie.errors import IntertieError

_MAX_MATCHED_CHARS = 400
_MAX_DEPTH = 3
"""These bound the time that matching takes, because an error can quote a request."""
_FULL_STOP = "。"
_VALUE = r"""'.*'|".*"|[A-Z][A-Z -]+[A-Z]|[^\s;,]+(?:, [^\s;,]+)*|,|"""
"""A quoted text, a character's name, a list of words, or nothing. Every language keeps these."""


@dataclass(frozen=True, slots=True)
class ErrorText:
    """What a page says about an error. `english` is the part that has no translation."""

    text: str
    english: str = ""


class ErrorTranslator:
    """Translates errors with `templates`. Without any, it keeps them in English."""

    def __init__(self, templates: Mapping[str, str]) -> None:
        longest_first = sorted(templates, key=len, reverse=True)
        self._templates = [(each.split("{}"), templates[each]) for each in longest_first]

    def describe(self, error: IntertieError, description: str | None = None) -> ErrorText:
        """Return the text of an error, or of the `description` of one of its fields."""
        problem = error.message if description is None else description
        sentence = problem if problem.endswith((".", "?")) else f"{problem}."
        parts = [sentence, error.remedy] if error.remedy else [sentence]
        if not self._templates:
            return ErrorText(" ".join(parts))
        translations = [self._translate_sentence(part) for part in parts]
        english = [part for part, text in zip(parts, translations, strict=True) if text is None]
        translations[0] = translations[0] or self._translate_sentence(error.entry.meaning)
        return ErrorText("".join(filter(None, translations)), " ".join(english))

    def _translate_sentence(self, sentence: str) -> str | None:
        text = self._translate(sentence.removesuffix("."))
        return text if text is None or sentence.endswith("?") else text + _FULL_STOP

    def _translate(self, text: str, depth: int = 0) -> str | None:
        """Translate a whole text, or else the hint after its last semicolon separately."""
        if len(text) > _MAX_MATCHED_CHARS or depth > _MAX_DEPTH:
            return None
        for pieces, translation in self._templates:
            if match := all(each in text for each in pieces) and _pattern(pieces).fullmatch(text):
                values = [self._translate_value(value, depth) for value in match.groups()]
                if None not in values:
                    return translation.format(*values)
        problem, semicolon, hint = text.rpartition("; ")
        if not problem:
            return None
        parts = [self._translate(part, depth + 1) for part in (problem, semicolon + hint)]
        return None if None in parts else "".join(filter(None, parts))

    def _translate_value(self, value: str, depth: int) -> str | None:
        """A value that is prose, such as `a size such as 512MiB`, needs a template of its own."""
        return value if re.fullmatch(_VALUE, value) else self._translate(value, depth + 1)


def _pattern(pieces: Sequence[str]) -> re.Pattern[str]:
    return re.compile(f"({_VALUE}|.+?)".join(map(re.escape, pieces)))


def field_of(error: IntertieError) -> str:
    """Return the name that a form has for the field of an error: the last part of its path."""
    name = error.fields[0].field.rpartition(".")[2] if error.fields else ""
    return "month" if name == "period" else name
