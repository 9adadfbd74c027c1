"""Requests to the console: pages with one hostile parameter, and hostile task files."""

import json
import re
from collections.abc import Iterator
from random import Random
from typing import NamedTuple
from urllib.parse import quote

import httpx

from federation.console.pages.submit import MAX_TEXT_BYTES
from federation.console.site import SECTIONS
from intertie.base.clock import SystemIds
from intertie.model.names import TaskName
from tests.support.hostile import shapes
from tests.support.hostile.shapes import Text

_SUBMIT = "POST /tasks/submit"
_ROUTES = ("POST /login", *(route for section in SECTIONS for route in section.pages))
_PARAMETERS = (
    *("project", "page", "state", "name", "label", "region", "group_by", "from", "path", "run"),
    *("rank", "stream", "month", "payer", "by", "token", "id"),
)
_TASK_FILES = (
    "TEXT",
    "run: {command: [TEXT]}",
    "run: {command: [QUOTED]}",
    "run: {command: [a]}\noutputs: [QUOTED]",
    "run: {command: [a]}\nrequires: [QUOTED]",
    "run: {command: [a]}\nmatrix: {A: [TEXT]}",
    "run: {command: [a]}\nresources: {memory: QUOTED}",
    "run: {command: [a], timeout: QUOTED}",
)
_YAML_TOKENS = ("- ", "a: ", "? ", "[", "{", "a,", "\n", "\n ", "&a ", "*a,", "---\n", "!", "9")
_MAX_URL_TEXT = 5_000
"""Characters. Quoted, they fit into the 64 KiB that httpx accepts."""


class PageRequest(NamedTuple):
    """A request in which `text` fills a parameter, or the placeholder of a task file."""

    route: str
    place: str
    text: Text


def requests(seed: int) -> Iterator[PageRequest]:
    """Yield requests. A third of them preview a task file."""
    random = Random(seed)
    texts = shapes.Texts(random)
    while True:
        is_file = random.random() < 1 / 3
        route = _SUBMIT if is_file else random.choice(_ROUTES)
        place = random.choice(_TASK_FILES if is_file else _PARAMETERS)
        longest = MAX_TEXT_BYTES + 1 if is_file else _MAX_URL_TEXT
        length = random.choice([n for n in shapes.SIZES if n <= longest])
        tokens = random.choice((shapes.PATH_TOKENS, shapes.TEXT_TOKENS, _YAML_TOKENS))
        yield PageRequest(route, place, texts.next(tokens, length, shapes.PREFIXES))


async def send(web: httpx.AsyncClient, request: PageRequest, task: TaskName) -> str:
    """Return the HTTP status, or INTERNAL for 500. `web` is signed in to the project of `task`."""
    method, path = request.route.split()
    text = str(request.text)
    known = {"project": task.project, "id": task.id, request.place: quote(text, safe="")}
    path = re.sub(r"\{(\w+)[^}]*\}", lambda match: known.get(match[1], "a"), path)
    if request.place in _TASK_FILES:
        file = request.place.replace("QUOTED", json.dumps(text)).replace("TEXT", text)
        form = {"text": (None, file), "form_id": (None, SystemIds().uuid7())}
        response = await web.post(path, files=form)
    elif method == "POST":
        response = await web.post(path, data={request.place: text})
    else:
        response = await web.get(path, params={request.place: text})
    return "INTERNAL" if response.status_code == 500 else f"HTTP {response.status_code}"
