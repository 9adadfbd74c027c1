"""The sections of a region's console."""

from pathlib import Path

from regional.console.pages import forecast, lending, nodes, overview, queue
from serverlib.config import INSTALLERS_DIRECTORY
from serverlib.console.visit import ConsoleSite


def make_site(region: str, state_dir: Path) -> ConsoleSite:
    """Return the console of the region with this ID."""
    return ConsoleSite(
        sections=(
            overview.SECTION,
            nodes.SECTION,
            queue.SECTION,
            forecast.SECTION,
            *lending.SECTIONS,
        ),
        templates=Path(__file__).parent / "templates",
        region=region,
        installers=state_dir / INSTALLERS_DIRECTORY,
    )
