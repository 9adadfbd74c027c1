"""Find the variables of local modules that a worker's own import would set to other values."""

import ast
import functools
from contextlib import suppress
from operator import attrgetter
from types import ModuleType

from intertie.functions.caller import AssignedVariables
from intertie.functions.comparison import digests
from intertie.functions.sources import constants


class ModuleAssignments:
    """Follows the variables of one loaded module."""

    def __init__(self, module: ModuleType, source: bytes) -> None:
        self.module = module
        self.spec = vars(module).get("__spec__")
        self.source = source
        """The present content of its file, which workers import."""
        self._imported = constants(source)
        self._changed: set[str] = set()

    def values(self, assigned: AssignedVariables) -> dict[str, object]:
        """Return the changed variables. One stays among them, because workers keep its value."""
        variables = vars(self.module)
        literals = constants(self.source)
        for name, literal in literals.items():
            value = variables.get(name, literal)
            # After an edit of the file, the value that it had before is no assignment.
            if _differs(value, literal) and _differs(value, self._imported.get(name, literal)):
                self._changed.add(name)
        # The file does not show what an import computes, so only the assignment reveals a change.
        self._changed |= assigned.from_outside
        self._changed |= {
            n for n in assigned.from_inside - literals.keys() if not n.startswith("_")
        }
        values = {}
        for name in sorted(self._changed):  # An object comes before its attributes.
            with suppress(AttributeError):  # The assignment has not run.
                values[name] = attrgetter(name)(self.module)
        return values

    def uncertain(self, assigned: AssignedVariables) -> dict[str, str]:
        """Return the digests of the computed variables that the caller may have changed too."""
        if not assigned.has_unnamed:
            return {}
        known = self._changed | constants(self.source).keys()
        return digests({n: value for n, value in vars(self.module).items() if n not in known})

    def initialized_with(self, name: str, assigned: AssignedVariables) -> frozenset[str]:
        """Return the variables that a worker sets when it lazily initializes `name`, if it does."""
        lazy = _lazy_variables(self.source, name)
        return frozenset() if name in assigned.from_outside else lazy - assigned.from_outside


@functools.lru_cache(maxsize=1_024)
def _lazy_variables(source: bytes, name: str) -> frozenset[str]:
    """Return the variables that a function sets along with `name`, and that start as no setting.

    A setting is a literal other than None or False. There are none if the module has a setter for
    `name`, because the caller may have chosen its value. A setter is a function with parameters
    that assigns the variable without reading it.
    """
    literals = constants(source).items()
    settings = {key for key, value in literals if value is not None and value is not False}
    if name in settings:
        return frozenset()
    lazy = set[str]()
    for function in ast.walk(ast.parse(source)):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        nodes = list(ast.walk(function))
        declared = {key for node in nodes if isinstance(node, ast.Global) for key in node.names}
        if name not in declared:
            continue
        uses = (node.ctx for node in nodes if isinstance(node, ast.Name) and node.id == name)
        is_read = any(isinstance(use, ast.Load) for use in uses)
        has_parameters = any(isinstance(node, ast.arg) for node in ast.walk(function.args))
        if has_parameters and not is_read:
            return frozenset()
        lazy |= declared - settings
    return frozenset(lazy)


def _differs(value: object, literal: object) -> bool:
    try:
        return type(value) is not type(literal) or value != literal
    except Exception:  # noqa: BLE001 - a container now holds something like an array
        return True
