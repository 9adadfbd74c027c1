"""Pages with forms that change something. `templates/actions.html` renders the forms."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from urllib.parse import quote
from uuid import NAMESPACE_URL, uuid5

from starlette.responses import RedirectResponse, Response

from intertie.errors import FieldViolation, IntertieError, Reason, error, invalid
from intertie.model.changes import GateOptions
from intertie.model.units import parse_delay, parse_millis
from intertie.sdk.changes import Gate
from serverlib.console.visit import Page, Visit, http_status, read_form

Form = Mapping[str, str]
"""The fields that are not empty, without surrounding spaces."""
Action = Callable[[Visit, Form], Awaitable[Response | None]]


def with_actions(show: Page, actions: Mapping[str, Action]) -> Page:
    """Return the POST handler of a page. The form's field `action` selects the action.

    Success redirects to the page, unless the action returns a response. After any error, the page
    shows the form again, with the error and with what the user entered.
    """

    async def submit(visit: Visit) -> Response:
        fields = await read_form(visit.request)
        form = {name: value.strip() for name, value in fields.items() if value.strip()}
        if form.get("action") not in actions:
            raise invalid("action", f"must be one of {', '.join(actions)}")
        try:
            response = await actions[form["action"]](visit, form)
        except IntertieError as exc:
            visit.request.state.failed = {"form": form, "error": exc}
            response = await show(visit)
            response.status_code = http_status(exc)
        url = visit.request.url
        return response or RedirectResponse(f"{quote(url.path)}?{url.query}".rstrip("?"), 303)

    return submit


def request_id_of(form_id: str, *content: str) -> str:
    """Return the request ID for what a form contains. `form_id` is new for each view of the page.

    So a reload or a double click repeats the request, and an edited form makes a new one.
    """
    return str(uuid5(NAMESPACE_URL, repr((form_id, content))))


def duration_of(form: Form, name: str) -> int:
    """Return a field such as `2h` in milliseconds, or 0 if it is empty. Raises INVALID_FIELD."""
    return parse_millis(form[name], name) if name in form else 0


def deadline_of(form: Form) -> int:
    """Like `duration_of` for the field `deadline`, in which `18:00:00` could mean a time."""
    return parse_delay(form["deadline"], "deadline") if "deadline" in form else 0


def confirm_warnings(form: Form, field: str, warnings: Sequence[str]) -> None:
    """Raise CONSENT_REQUIRED unless the user has confirmed these warnings. The form then asks."""
    question = " ".join(warnings)
    if warnings and form.get("confirmed") != question:
        fields = [FieldViolation(field, warning) for warning in warnings]
        raise error(Reason.CONSENT_REQUIRED, question, fields=fields)


def gate_of(form: Form) -> Gate:
    """Return the options of the change gate that the macro `gate` asked for."""
    return Gate(GateOptions(rehearse="rehearse" in form, force_reason=form.get("force", "")))
