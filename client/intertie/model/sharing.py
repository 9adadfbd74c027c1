"""Which directories the ranks of a gang share (docs/tasks/gangs.md, "Share files").

A shared directory lives on rank 0's disk, and the other ranks mount it. All else is a rank's own.
"""

import posixpath
from collections.abc import Callable, Iterator

from intertie.base.values import Value, changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.spec import Gang, GangDirectories, RestoreScope, TaskSpec
from intertie.model.variants import max_nodes, variant_specs

CHECKPOINT_DIRECTORY = "$INTERTIE_CHECKPOINT_DIR"
OUTPUT_DIRECTORY = "$INTERTIE_OUTPUT_DIR"
MAX_SHARED = 8
UNEVEN_SAVES = "the ranks have differently named saves outside their shared directories"
MERGE_REMOVED = (
    "was removed with the merge of a gang's files; delete it, and list the directories that the "
    "ranks share in gang.shared (docs/tasks/gangs.md)"
)


class GangSharing(Value, frozen=True, kw_only=True):
    """The normalized entries of `gang.shared`, and whether the user has chosen them."""

    directories: tuple[str, ...] = ()
    is_explicit: bool = False
    ends_with_rank0: bool = False


def normalized_directory(entry: str) -> str:
    """Return an entry of `gang.shared` in its shortest form."""
    path = posixpath.normpath(entry)
    return f"${path[2:-1]}" if path.startswith("${") and path.endswith("}") else path


def sharing_of(gang: Gang | None) -> GangSharing | None:
    """Return what an accepted gang shares. None for a single node, and if `is_merged`."""
    if gang is None or gang.nodes == 1:
        return None
    sharing = GangSharing(ends_with_rank0=gang.end_with_rank0)
    if gang.shared is not None:
        directories = tuple(map(normalized_directory, gang.shared))
        return changed(sharing, directories=directories, is_explicit=True)
    if gang.directories is GangDirectories.EXACT:
        return changed(sharing, directories=(CHECKPOINT_DIRECTORY,))
    return None


def uploading_nodes(gang: Gang | None) -> int:
    """Return among how many nodes a save is divided. Rank 0 has all of a shared one."""
    sharing = sharing_of(gang)
    return 1 if gang is None or (sharing and sharing.directories) else gang.nodes


def describe_sharing(spec: TaskSpec) -> Iterator[str]:
    """Yield one line for each gang of a task that is about to be submitted."""
    for each in variant_specs(with_exact_directories(spec)):
        if sharing := sharing_of(each.gang):
            names = ", ".join(sharing.directories) or "no directory"
            yield f"the ranks share {names} (gang.shared)"


def with_exact_directories(spec: TaskSpec) -> TaskSpec:
    """Mark the gangs of a new task. An unmarked one counts as `is_merged`."""
    return _with_gangs(spec, _marked)


def is_merged(spec: TaskSpec) -> bool:
    """Return whether an older version has accepted a gang that this version cannot run.

    Each rank of such a gang expects the files of the other ranks when it resumes.
    """
    if spec.gang is None and not spec.run.variants:  # Every queued task passes here.
        return False
    return any(max_nodes(each) > 1 and not sharing_of(each.gang) for each in variant_specs(spec))


def merged_gang_error(task_id: str) -> IntertieError:
    """Return why a task that `is_merged` cannot start another run."""
    return error(
        Reason.WRONG_STATE,
        "This gang needs the merge of its ranks' files, which gang.shared has replaced.",
        remedy=f"Run it as a new task: intertie task rerun {task_id}. To continue from its "
        f"checkpoint, add: --set resume_from={task_id}",
    )


def without_merge_options(spec: TaskSpec) -> TaskSpec:
    """Return a stored spec without the options that a new task cannot have."""
    if spec.checkpoint is not None:
        checkpoint = changed(spec.checkpoint, restore=RestoreScope.ALL, shards=())
        spec = changed(spec, checkpoint=checkpoint)
    return _with_gangs(spec, lambda gang: changed(gang, directories=None))


def _with_gangs(spec: TaskSpec, change: Callable[[Gang], Gang]) -> TaskSpec:
    variants = tuple(
        changed(each, gang=each.gang and change(each.gang)) for each in spec.run.variants
    )
    gang = spec.gang and change(spec.gang)
    if gang == spec.gang and variants == spec.run.variants:
        return spec
    return changed(spec, gang=gang, run=changed(spec.run, variants=variants))


def _marked(gang: Gang) -> Gang:
    if gang.nodes == 1 or gang.directories is not None:
        return gang
    return changed(gang, directories=GangDirectories.EXACT)
