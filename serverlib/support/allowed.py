"""The allow-lists of the support bundle. Whatever they do not name is left out.

Free text is never copied, because an error can quote a command, a URL or a task's output. A text
is kept only if it is a constant of Intertie's source code, or if its field is known to hold an
identifier and it has the form of one.
"""

import errno
import os
import re
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cached_property

from intertie.errors import Reason

OMITTED = "[omitted]"

_SETTINGS = """
    region node replica jurisdiction site trust_domain currency scheduler address renew log_level
    listen *.listen *.services_listen *.advertise *.services_advertise metrics_host metrics_port
    enrollment.endpoints enrollment.join_endpoints federation.endpoints etcd.endpoints
    replicas.address state_dir identity_dir keys_dir enrollment.ca_dir enrollment.max_offline
    max_nodes max_queue uid_base uid_count cache directory_cache fake_gpus
    blob.* capacity.* health.* limits.* log.* placement.* queue.* quotas.* retention.* router.*
    task.* timing.* topology.* gateway.max_* gateway.public_services services.without_sandbox
    sandbox.mode sandbox.network sandbox.veth sandbox.gang_host_network
    sandbox.guests_without_sandbox
"""
_ID_FIELDS = """
    time level service region node replica task run rid method peer by subject address request_id
    error_id incarnation session_id serial provider pilot plugin origin
"""
_IDENTIFIER = re.compile(r"(spiffe://)?(?!.*(//|intertie1\.))[\w.:/\[\]+#-]{0,200}", re.ASCII)
"""No spaces, no URL other than a SPIFFE ID, and no join token."""
_FRAME = re.compile(r'^  File "([^"\n]+\.py)", line (\d+), in ', re.MULTILINE)
_EXCEPTION = re.compile(r"^(?:\w+\.)*(\w+)(?::|$)", re.MULTILINE)
_MEASUREMENT = re.compile(r"-?\d{1,6}(\.\d{1,3}){0,2}(ms|[smhd]|(a|b|rc|\.dev|\.post)\d{1,3})?")


def filter_settings(settings: Mapping[str, object]) -> dict[str, object]:
    """Return a configuration with dotted names, in which only allowed settings have values."""
    shown: dict[str, object] = {}
    for name, value in settings.items():
        parts = name.split(".")
        items = value if isinstance(value, list) else [value]
        is_listed = any(fnmatchcase(name, pattern) for pattern in _SETTINGS.split())
        if len(parts) <= 2 and is_listed and all(is_identifier(str(item)) for item in items):
            shown[name] = value
        else:
            shown[".".join(parts[:2])] = OMITTED
    return shown


def is_identifier(text: str) -> bool:
    """Return whether a text has the form of an ID, an address, a path or a quantity."""
    return _IDENTIFIER.fullmatch(text) is not None


@dataclass(frozen=True)
class SourceVocabulary:
    """Filters texts that a service wrote.

    Attributes:
        constants: The string constants and names in Intertie's source code, and builtin names.
        files: The paths of the source files, such as `regional/app.py`.
    """

    constants: AbstractSet[str]
    files: AbstractSet[str]

    def filter_record(self, record: Mapping[str, object]) -> dict[str, object]:
        """Return the allowed part of a log record."""
        shown: dict[str, object] = {}
        for key, value in record.items():
            if key not in self.constants:
                continue
            if value is None or isinstance(value, bool | int | float):
                shown[key] = value
            elif not isinstance(value, str):
                shown[key] = OMITTED
            elif key == "exception":
                shown[key] = self._filter_traceback(value)
            elif key in _ID_FIELDS.split() and is_identifier(value):
                shown[key] = value
            else:
                shown[key] = self.filter_text(value)
        return shown

    def filter_text(self, text: str) -> str:
        """Return a constant as it is. Of another text, return only the error codes in it."""
        # Some alarms are logged as this prefix and their kind.
        if text in self.constants or text.removeprefix("ALARM: ") in self.constants:
            return text
        if _MEASUREMENT.fullmatch(text):
            return text
        found = [cause for cause in self._causes if cause in text]
        return f"[omitted; contains {', '.join(found)}]" if found else OMITTED

    def _filter_traceback(self, text: str) -> list[str]:
        """Return the positions in Intertie's code, and the types of the exceptions."""
        lines = []
        for path, line in _FRAME.findall(text):
            parts = path.split("/")
            endings = ("/".join(parts[start:]) for start in range(len(parts)))
            if known := next((ending for ending in endings if ending in self.files), ""):
                lines.append(f"{known}:{line}")
        return lines + [name for name in _EXCEPTION.findall(text) if name in self.constants]

    @cached_property
    def _causes(self) -> list[str]:
        system = dict.fromkeys(os.strerror(number) for number in errno.errorcode)
        return [*(reason.name for reason in Reason), *system, "database or disk is full"]
