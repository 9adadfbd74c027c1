"""The sections of the federation's console."""

from pathlib import Path

from federation.console.pages import tasks
from intertie.console.visit import Section, Site

SECTIONS: tuple[Section, ...] = (tasks.SECTION,)

SITE = Site(sections=SECTIONS, templates=Path(__file__).parent / "templates")
