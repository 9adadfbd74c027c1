"""The console's errors in Chinese, and the catalogue of their templates."""

from babel.messages.pofile import read_po

from intertie.errors import CATALOGUE, Reason, error, invalid
from serverlib.console.error_texts import ErrorText
from serverlib.console.rendering import DIRECTORY, error_translator
from tests.support.error_templates import ROOT, all_texts, error_texts

COMPLETE = (
    "*/console/pages/*.py",
    *(f"client/intertie/{name}.py" for name in ("model/units", "model/lists", "formats/times")),
)
"""All errors of these modules need a template: the pages, and the parsers of their forms."""
SOURCES = ("client/intertie", "federation", "regional", "serverlib")


def templates() -> dict[str, str]:
    with (DIRECTORY / "locales" / "zh_Hans.errors.po").open("rb") as source:
        return {str(each.id): str(each.string) for each in read_po(source) if each.id}


def test_every_reason_and_every_error_of_a_form_has_a_template() -> None:
    paths = [path for pattern in COMPLETE for path in ROOT.glob(pattern)]
    needed = {text for path in paths for text in error_texts(path)}
    needed |= {entry.meaning.removesuffix(".") for entry in CATALOGUE.values()}
    assert sorted(needed - templates().keys()) == []


def test_every_template_is_a_text_of_the_source() -> None:
    paths = (path for name in SOURCES for path in (ROOT / name).rglob("*.py"))
    texts = "\n".join(text for path in paths if "api" not in path.parts for text in all_texts(path))
    stale = [each for each in templates() if not all(part in texts for part in each.split("{}"))]
    assert stale == []


def test_every_translation_takes_the_values_of_its_template() -> None:
    for template, translation in templates().items():
        assert translation.format(*["x"] * template.count("{}")), template


def test_values_are_kept_and_nested_texts_are_translated() -> None:
    refusal = error(
        Reason.NOT_FOUND,
        "There is no billing account acmee; the nearest is acme.",
        remedy="Create it: intertie bill account create acmee",
    )
    shown = error_translator("zh_Hans").describe(refusal)
    assert shown.english == ""
    assert shown.text.startswith("计费账户 acmee 不存在")
    assert "最接近的是 acme。" in shown.text


def test_an_error_without_a_template_gets_the_meaning_of_its_reason() -> None:
    refusal = invalid("cpu", "There is no way to say this", remedy="Try again.")
    assert error_translator("zh_Hans").describe(refusal, "There is no way to say this") == (
        ErrorText("某个字段的值无效。请重试。", "There is no way to say this.")
    )
