"""Render templates with autoescaping, in the language of the request."""

import asyncio
import gettext
import re
from collections.abc import Iterable
from datetime import UTC, datetime
from decimal import Decimal
from functools import cache, partial
from io import BytesIO
from pathlib import Path

import jinja2
from babel.dates import format_timedelta
from babel.messages.mofile import write_mo
from babel.messages.pofile import read_po
from markupsafe import Markup, escape
from starlette.requests import Request
from starlette.responses import HTMLResponse

from intertie.base.clock import SystemIds
from intertie.base.interfaces import Clock
from intertie.errors import IntertieError
from intertie.formats.run_status import (
    format_amount,
    format_condition,
    format_step,
    format_workspace,
)
from intertie.formats.scaling import format_scaling
from intertie.formats.score import format_score
from intertie.formats.text import (
    format_accelerators,
    format_coarse_duration,
    format_cores,
    format_decimal,
    format_duration,
    format_money,
    format_size,
    trim_zeros,
)
from intertie.model.money import minor_digits
from intertie.model.snapshot_choice import older_copy_notice
from serverlib.console.error_texts import ErrorText, ErrorTranslator, field_of

DIRECTORY = Path(__file__).parent
LANGUAGES = {"en": "English", "zh-Hans": "简体中文"}
_prepared: set[tuple[Path, str, Clock]] = set()


def translatable(message: str) -> str:
    """Mark a message for the catalogues. A template translates it later with `_(message)`."""
    return message


def render(request: Request, template: str, status: int = 200, **values: object) -> HTMLResponse:
    """Render a template. It also gets `request`, whose `state` has the identity and navigation."""
    state = request.app.state
    environment = _environment(state.site.templates, language_of(request), state.clock)
    return HTMLResponse(environment.get_template(template).render(values, request=request), status)


def error_text(request: Request, error: IntertieError) -> ErrorText:
    """Return an error in the request's language, for a response that is not a template."""
    return error_translator(language_of(request).replace("-", "_")).describe(error)


async def prepare_templates(request: Request) -> None:
    """Load the catalogue and all templates in a thread, once for each language.

    Otherwise the first view of a page would compile its templates, and block the event loop for
    over 100 ms.
    """
    state = request.app.state
    key = (state.site.templates, language_of(request), state.clock)
    if key not in _prepared:
        await asyncio.to_thread(lambda: _compile_all(_environment(*key)))
        _prepared.add(key)


def _compile_all(environment: jinja2.Environment) -> None:
    for name in environment.list_templates(extensions=["html"]):
        environment.get_template(name)


def language_of(request: Request) -> str:
    """Return the language that the user chose, or else the browser's first known one."""
    accepted = request.headers.get("accept-language", "").split(",")
    for wanted in (request.cookies.get("intertie-language", ""), *accepted):
        for language in LANGUAGES:
            if wanted.strip()[:2] == language[:2]:
                return language
    return "en"


@cache
def _environment(templates: Path, language: str, clock: Clock) -> jinja2.Environment:
    locale = language.replace("-", "_")
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader([templates, DIRECTORY / "templates"]),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        extensions=["jinja2.ext.i18n", "jinja2.ext.do"],
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    catalogue = _catalogue(locale)
    environment.install_gettext_translations(catalogue, newstyle=True)  # type: ignore[attr-defined]  # added by the extension
    environment.globals |= {
        "language": language,
        "languages": LANGUAGES,
        "new_form_id": SystemIds().uuid7,
    }
    environment.filters |= {
        "accelerators": format_accelerators,
        "cores": format_cores,
        "decimal": format_decimal,
        "duration": format_coarse_duration,
        "error_field": field_of,
        "error_text": error_translator(locale).describe,
        "labelled_cells": _label_cells,
        "money": format_money,
        "precise_duration": format_duration,
        "price": _format_price,
        "relative": partial(_format_relative, locale, clock),
        "run_amount": partial(format_amount, _=catalogue.gettext),
        "older_copy_notice": older_copy_notice,
        "run_condition": partial(format_condition, _=catalogue.gettext),
        "run_step": partial(format_step, _=catalogue.gettext),
        "score_terms": format_score,
        "size": format_size,
        "scaling": partial(format_scaling, _=catalogue.gettext),
        "trim_zeros": trim_zeros,
        "utc": lambda ms: f"{datetime.fromtimestamp(ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC",
        "without_remedy": lambda exc: IntertieError(exc.reason, exc.message),
        "workspace_details": partial(format_workspace, _=catalogue.gettext),
    }
    return environment


def _label_cells(rows: Markup, columns: Iterable[str]) -> Markup:
    """Give each cell its column's title, which a narrow screen shows above it (console.css)."""
    titles = [escape(escape(column).striptags().rstrip(" ↑↓")) for column in columns]

    def label_row(row: re.Match[str]) -> str:
        remaining = iter(titles)
        cells = re.sub(r"\s+</td>", "</td>", row[0])  # So that the style finds the empty ones.
        return re.sub("<td", lambda _: f'<td data-label="{next(remaining)}"', cells)

    return Markup(re.sub("<tr.*?</tr>", label_row, rows, flags=re.DOTALL))  # noqa: S704 - all is escaped


def _format_price(price: str, currency: str) -> str:
    """Format a unit price exactly, with at least the decimal places of its currency."""
    places = len(trim_zeros(price).partition(".")[2])
    return f"{Decimal(price):,.{max(places, minor_digits(currency))}f} {currency}"


def _format_relative(locale: str, clock: Clock, at_ms: int) -> str:
    seconds = (at_ms - clock.now().utc_ms) // 1000
    return format_timedelta(seconds, threshold=1.5, add_direction=True, locale=locale)


@cache
def error_translator(locale: str) -> ErrorTranslator:
    """Return the translator of errors for a locale such as `zh_Hans`."""
    if locale == "en":
        return ErrorTranslator({})
    with (DIRECTORY / "locales" / f"{locale}.errors.po").open("rb") as source:
        return ErrorTranslator({str(m.id): str(m.string) for m in read_po(source) if m.id})


def _catalogue(locale: str) -> gettext.NullTranslations:
    if locale == "en":
        return gettext.NullTranslations()
    compiled = BytesIO()
    with (DIRECTORY / "locales" / f"{locale}.po").open("rb") as source:
        write_mo(compiled, read_po(source))
    return gettext.GNUTranslations(BytesIO(compiled.getvalue()))
