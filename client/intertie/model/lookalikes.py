"""Name the characters that look like ASCII punctuation, but are not.

Chinese input methods, word processors and web pages put them into commands and files, where a
reader cannot see them. They are never replaced, because in a text they may be meant.
"""

import unicodedata

_PLAIN = {
    "\N{IDEOGRAPHIC COMMA}": ",",
    "\N{IDEOGRAPHIC FULL STOP}": ".",
    "\N{LEFT BLACK LENTICULAR BRACKET}": "[",
    "\N{RIGHT BLACK LENTICULAR BRACKET}": "]",
    "\N{LEFT SINGLE QUOTATION MARK}": "'",
    "\N{RIGHT SINGLE QUOTATION MARK}": "'",
    "\N{LEFT DOUBLE QUOTATION MARK}": '"',
    "\N{RIGHT DOUBLE QUOTATION MARK}": '"',
    "\N{DOUBLE LOW-9 QUOTATION MARK}": '"',
    "\N{HYPHEN}": "-",
    "\N{NON-BREAKING HYPHEN}": "-",
    "\N{EN DASH}": "-",
    "\N{EM DASH}": "-",
    "\N{MINUS SIGN}": "-",
    "\N{MULTIPLICATION SIGN}": "x",
}
"""Unicode's compatibility forms (NFKC) cover the others, such as the full-width comma."""
_MAX_SEARCHED_CHARS = 1_000
_FOUND = "; it has U+"


def lookalike_hint(text: str) -> str:
    """Return the end of an error message about `text`, or "" if it has no such character.

    An example is `; it has U+FF0C FULLWIDTH COMMA, so type , instead`.
    """
    if text.isascii():
        return ""
    for character in text[:_MAX_SEARCHED_CHARS]:
        if character.isascii():
            continue
        found = f"{_FOUND}{ord(character):04X} {unicodedata.name(character, '')}"
        plain = _PLAIN.get(character) or unicodedata.normalize("NFKC", character)
        if unicodedata.category(character) == "Cf":
            return f"{found}, which is invisible, so type the text again"
        if plain.isascii():
            return f"{found}, so type {'a space' if plain == ' ' else plain} instead"
    return ""


def with_lookalike_hint(message: str, *texts: str) -> str:
    """Add the first hint about `texts` to an error message, unless it already has one."""
    if _FOUND in message:
        return message
    return message + next(filter(None, map(lookalike_hint, texts)), "")
