"""Every hold and event has a code of the published list. mypy checks the literal event reasons."""

import ast

from intertie.model.codes import EventReason
from intertie.model.states import Outcome, RunState
from intertie.model.stored_items import ItemKind
from tools.environment import ROOT


def test_the_reasons_that_are_derived_from_other_enums_are_listed() -> None:
    states = set(RunState) - {RunState.ENDED}
    derived = {*states, *Outcome, *(f"{kind}_HANDED_OVER" for kind in ItemKind)}
    assert derived <= set(EventReason)


def test_the_federation_gives_every_hold_a_code() -> None:
    """The field has a default only for the rows of version 0.6."""
    holds = {
        f"{path.name}:{node.lineno}": {keyword.arg for keyword in node.keywords}
        for path in (ROOT / "federation").rglob("*.py")
        if "Held(" in (source := path.read_text())
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "Held"
    }
    assert holds
    assert not [place for place, fields in holds.items() if "code" not in fields]
