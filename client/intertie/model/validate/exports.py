"""Refuse an array whose members would all upload to the same S3 object.

This is not part of `validate`, which also checks stored tasks whenever they continue.
"""

import glob
import re

from intertie.model.arrays import indexes_of
from intertie.model.spec import TaskSpec
from intertie.model.validate.violations import Violations

_FILE_EXTENSION = re.compile(r"[^/]\.[A-Za-z][A-Za-z0-9]*$")


def shared_exports(spec: TaskSpec) -> list[int]:
    """Return the indexes of the outputs whose URI is the same for several members."""
    if len(indexes_of(spec)) < 2:
        return []
    return [i for i, output in enumerate(spec.outputs) if output.uri and "${" not in output.uri]


def check_exports(spec: TaskSpec) -> None:
    """Raise INVALID_FIELD for one file. In a directory, each member may use its own names."""
    violations = Violations()
    for i in shared_exports(spec):
        path = spec.outputs[i].path
        if _FILE_EXTENSION.search(path) and not glob.has_magic(path):
            violations.add(
                f"outputs[{i}].uri",
                "is the same for all members, which would overwrite each other's file",
                remedy="Add ${INTERTIE_ARRAY_INDEX} to the URI. If the path is a directory in "
                "which each member uses its own names, end the path with /*.",
            )
    violations.raise_if_any()
