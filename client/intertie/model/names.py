"""Resource names and identifiers (AIP-122).

    projects/{project}/tasks/{id}            id = shard as 2 hex digits + "-" + UUIDv7
    projects/{project}/tasks/{id}/runs/{n}   n starts at 1

The shard is derived from the project and request ID, so a retried create reaches the same shard.
The task ID includes the shard, so reads do not need the request ID.
"""

import hashlib
import re
import unicodedata
from typing import Self

from intertie.base.values import Value
from intertie.errors import invalid

SHARDS = 64
"""Number of shards of a federation; stored at init and never changed."""

_UUID = r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}"
_PROJECT = r"[a-z][a-z0-9-]{1,62}"
_TASK_ID = rf"[0-9a-f]{{2}}-{_UUID}"
_REGION = r"[a-z][a-z0-9-]{1,30}"
_QUALIFIED_PROJECT = rf"{_PROJECT}(?:\.{_REGION})?"

PROJECT = re.compile(_PROJECT)
QUALIFIED_PROJECT = re.compile(_QUALIFIED_PROJECT)
"""A project as a region and its nodes know it. See `intertie.model.partners`."""
REGION = re.compile(_REGION)
SERVICE = re.compile(r"[a-z][a-z0-9-]{0,39}")
MODEL = re.compile(r"[A-Za-z0-9_.:/@+=~-]{1,128}")
NODE = re.compile(r"[a-z0-9][a-z0-9.-]{0,62}")
_DNS_LABEL = r"[a-z0-9]([a-z0-9-]*[a-z0-9])?"
TRUST_DOMAIN = re.compile(rf"(?=.{{1,255}}\Z){_DNS_LABEL}(\.{_DNS_LABEL})*")
TASK_ID = re.compile(_TASK_ID)
REQUEST_ID = re.compile(_UUID)
_LABEL_PREFIX = rf"(?=[^/]{{1,253}}/){_DNS_LABEL}(\.{_DNS_LABEL})*/"
PIPELINE_LABEL = "pipeline"
"""The label that the tasks of one submission of a pipeline share."""
USER_LABEL = "intertie:user"
"""Names the submitter in charges. It is not a valid `LABEL_KEY`, so no task can forge it."""
NAME_LABEL = "intertie:name"
"""Names the task in charges. The members of an array and the replicas of a service share it."""
HOME_LABEL = "intertie:home"
"""Names the home that the project had when a run was assigned. It is empty if it had none."""
LABEL_KEY = re.compile(rf"({_LABEL_PREFIX})?[A-Za-z0-9][A-Za-z0-9_.-]{{0,62}}")
"""Matches every key that Kubernetes allows, such as `app.kubernetes.io/name`."""
MAX_DISPLAY_NAME = 63
_MAX_DNS_LABEL = 63
_ASCII_WORD = re.compile(r"[A-Za-z0-9][A-Za-z0-9 _.#-]*")
_JOINERS = "\N{ZERO WIDTH NON-JOINER}\N{ZERO WIDTH JOINER}"
"""Persian and Indic words need them."""

_TASK = re.compile(rf"projects/({_QUALIFIED_PROJECT})/tasks/({_TASK_ID})")
_RUN = re.compile(rf"projects/({_QUALIFIED_PROJECT})/tasks/({_TASK_ID})/runs/([1-9][0-9]{{0,5}})")


def full_name(collection: str, text: str) -> str:
    """Return `collection/id` for either a bare ID or a full name."""
    prefix = f"{collection}/"
    return prefix + text.removeprefix(prefix)


def is_display_name(text: str) -> bool:
    """Return whether a task may have this name: words in any script, with spaces and `_.#-`.

    Other punctuation has a meaning in a reference to a task, such as `task:NAME[3]/PATH`.
    """
    if not 0 < len(text) <= MAX_DISPLAY_NAME:
        return False
    if text.isascii():
        return _ASCII_WORD.fullmatch(text) is not None
    return text[0].isalnum() and all(
        unicodedata.category(each)[0] in "LMN" or each in f" _.#-{_JOINERS}" for each in text
    )


def is_task_reference(text: str) -> bool:
    """Return whether a text has the form of a task's name or ID, or that of a member."""
    name = re.sub(r"\[[0-9]{1,9}\]\Z", "", text[:200])
    return is_display_name(name) or _TASK.fullmatch(name) is not None


def node_id_of(name: str) -> str:
    """Return the node ID for a name that a person has chosen: `GPU_Node01` gives `gpu-node01`.

    An ID is a DNS label, because it is part of the node's certificate. A longer name ends with its
    digest. The result is empty if the name has no ASCII letter or digit. Two names can give one ID,
    so a region refuses the second machine that asks for an ID.
    """
    label = re.sub(r"[^a-z0-9]", "-", name.lower()).strip("-")
    if len(label) <= _MAX_DNS_LABEL:
        return label
    suffix = f"-{hashlib.sha256(label.encode()).hexdigest()[:8]}"
    return label[: _MAX_DNS_LABEL - len(suffix)] + suffix


def parse_region(name: str, field: str = "name") -> str:
    """Return the ID in `regions/{id}`. Raises INVALID_FIELD for `field` if it is malformed."""
    collection, _, id_ = name.partition("/")
    if collection != "regions":
        raise invalid(field, f"{name[:120]!r} is not regions/ID")
    if not REGION.fullmatch(id_):
        raise invalid(
            field,
            f"{id_[:120]!r} is not a valid region ID",
            remedy="Use 2 to 31 lowercase letters, digits and hyphens, starting with a letter, "
            "such as eu-west. To list the regions, run: intertie region list",
        )
    return id_


def shard_of(project: str, request_id: str, shards: int = SHARDS) -> int:
    """Return the shard for a new task."""
    digest = hashlib.sha256(f"{project}\0{request_id}".encode()).digest()
    return int.from_bytes(digest[:8], "big") % shards


def task_id(shard: int, uuid7: str) -> str:
    """Return the ID for a new task."""
    return f"{shard:02x}-{uuid7}"


def shard_of_id(id_: str) -> int:
    """Return the shard encoded in a task ID."""
    return int(id_[:2], 16)


def order_of_id(id_: str) -> str:
    """Return the time-ordered part of a task ID, which is the sort key of task lists."""
    return id_[3:]


def created_ms_of_id(id_: str) -> int:
    """Return the UTC time in a task's ID. The first 48 bits of a UUIDv7 are milliseconds."""
    return int(order_of_id(id_).replace("-", "")[:12], 16)


def order_at_ms(utc_ms: int) -> str:
    """Return a sort key greater than the keys of all tasks created before `utc_ms`."""
    digits = f"{utc_ms:012x}"  # a UUIDv7 starts with its timestamp
    return f"{digits[:8]}-{digits[8:]}"


class TaskName(Value, frozen=True, order=True):
    """`projects/{project}/tasks/{id}`."""

    project: str
    id: str

    @classmethod
    def parse(cls, text: str, field: str = "name") -> Self:
        """Parse a full task name. Raises INVALID_FIELD for `field` if it is malformed."""
        match = _TASK.fullmatch(text)
        if match is None:
            raise invalid(field, f"{text[:120]!r} is not projects/PROJECT/tasks/ID")
        return cls(match[1], match[2])

    def check_unqualified(self, field: str = "name") -> None:
        """Raise INVALID_FIELD for the name of a partner's task, which only regions use."""
        if "." in self.project:
            raise invalid(field, f"{str(self)[:120]!r} is not projects/PROJECT/tasks/ID")

    @property
    def shard(self) -> int:
        """The shard that owns the task."""
        return shard_of_id(self.id)

    def __str__(self) -> str:
        return f"projects/{self.project}/tasks/{self.id}"


def natural_key(name: str) -> str:
    """Return a sort key that puts node-2 before node-10."""
    return re.sub(r"[0-9]+", lambda number: number[0].zfill(20), name)


def project_of(task: str) -> str:
    """Return the project in a task's name. Unlike `TaskName.parse`, it accepts any text."""
    return task.partition("/tasks/")[0].removeprefix("projects/")


class RunName(Value, frozen=True, order=True):
    """`projects/{project}/tasks/{id}/runs/{n}`."""

    task: TaskName
    n: int

    @classmethod
    def parse(cls, text: str, field: str = "name") -> Self:
        """Parse a full run name. Raises INVALID_FIELD for `field` if it is malformed."""
        match = _RUN.fullmatch(text)
        if match is None:
            raise invalid(field, f"{text[:120]!r} is not projects/PROJECT/tasks/ID/runs/N")
        return cls(TaskName(match[1], match[2]), int(match[3]))

    def __str__(self) -> str:
        return f"{self.task}/runs/{self.n}"


def rerun_name(name: str, seed: str) -> str:
    """Return a display name such as `train-rerun-3f9a1c` for a repetition of the task `name`.

    A name means the newest task that has it, so a repetition with the same name would replace the
    original in later `task:` inputs. The suffix is a digest of `seed`. An empty name stays empty.
    """
    suffix = f"-rerun-{hashlib.sha256(seed.encode()).hexdigest()[:6]}"
    stem = re.sub(r"-rerun-[0-9a-f]{6}$", "", name)
    return name and stem[: MAX_DISPLAY_NAME - len(suffix)] + suffix
