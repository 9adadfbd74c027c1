"""Decide which entries a run gets from a snapshot (docs/reference/checkpoints.md). Calls block."""

import heapq
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from edge_agent.domain.save_names import is_incidental, is_save
from edge_agent.domain.snapshot import quoted
from edge_agent.domain.snapshot_paths import moved, prefix_of
from edge_agent.node_disk.directories import RunDirectories
from edge_agent.run_files.checkpoints.disk_rules import exceptions, fingerprint, script_stamp, stamp
from edge_agent.run_files.checkpoints.restore_use import files_to_watch, newest_files
from edge_agent.run_files.contents.results import WorkDirectory
from edge_agent.run_files.contents.shared import is_shared, shared_entries, snapshot_prefix
from intertie.base.values import Value, changed
from intertie.errors import Reason, error
from intertie.model import inputs
from intertie.model.manifest import (
    OUTPUTS_PREFIX,
    WORK_PREFIX,
    Manifest,
    merge_trees,
)
from intertie.model.outputs import MAX_MATCH_STEPS, OutputPatterns
from intertie.model.sharing import OUTPUT_DIRECTORY, UNEVEN_SAVES
from intertie.model.spec import FileRef
from intertie.model.task import Snapshot
from intertie.model.texts import with_parents
from serverlib.model.agent_session import StartRun


class Restored(Value, frozen=True, kw_only=True):
    """The snapshot that a run restored. It survives a restart of the agent."""

    step: int = 0
    cut: tuple[str, ...] = ()
    """The restored files whose end is missing."""
    warnings: tuple[str, ...] = ()
    doubts: tuple[str, ...] = ()
    gaps: tuple[str, ...] = ()
    """See `DiskNotes` for both. A gap keeps the task from succeeding."""
    setup: tuple[str, ...] = ()
    """See `DiskNotes`."""
    watched: tuple[str, ...] = ()
    """See `files_to_watch`. It is emptied when `unused` has the result."""
    files: tuple[FileRef, ...] = ()
    """See `newest_files`."""
    unused: str = ""
    """Why the program does not seem to have resumed, if so."""
    home_bytes: int = 0
    """The disk usage of a workspace's home, as the supervisor counts it."""
    bytes_per_s: int = 0

    def write(self, directories: RunDirectories) -> None:
        """Store it where the task cannot change it."""
        store(directories.restored, self)

    @staticmethod
    def read(directories: RunDirectories) -> Restored:
        """Load it; empty if nothing was restored."""
        try:
            return msgspec.json.decode(Path(directories.restored).read_bytes(), type=Restored)
        except OSError, msgspec.DecodeError:
            return Restored()


class OldSetup(Value, frozen=True, kw_only=True):
    """What another task's setup has left in a snapshot. The files of this task's setup replace it.

    Attributes:
        paths: The files that the program has not changed since.
        given: The paths of this task's upload and inputs.
    """

    paths: tuple[str, ...]
    given: tuple[str, ...]


class RestorePlan(Value, frozen=True, kw_only=True):
    """How to turn the fresh disk, which has the upload and the setup's files, into a snapshot.

    Attributes:
        files: The entries to put there, in the order of their change times.
        deleted: See `DiskNotes`.
        kept: Paths of the fresh disk that stay, with everything below them.
        uploaded: The paths of `files` that are as they were uploaded, and so are no results.
        unless_fresh: Paths of `files` from other ranks. If the fresh disk has one, every rank has
            started with it, and this one has deleted it.
        old_setup: Set if both this task and the snapshot's have a setup, but not the same code.
    """

    files: tuple[FileRef, ...] = ()
    deleted: tuple[str, ...] = ()
    kept: tuple[str, ...] = ()
    uploaded: tuple[str, ...] = ()
    unless_fresh: tuple[str, ...] = ()
    old_setup: OldSetup | None = None


@dataclass(slots=True)
class _Findings:
    """How a restored disk differs from the saved one. Only `gaps` can make a result wrong."""

    warnings: list[str] = field(default_factory=list)
    gaps: list[str] = field(default_factory=list)

    def add(self, text: str, *, is_gap: bool) -> None:
        (self.gaps if is_gap else self.warnings).append(text)


def store(path: str, record: Restored | RestorePlan) -> None:
    """Replace a record atomically."""
    partial = Path(f"{path}.part")
    partial.write_bytes(msgspec.json.encode(record))
    partial.replace(path)


def is_within(path: str, roots: set[str]) -> bool:
    """Return whether a path or one of its parents is among `roots`."""
    while roots and path and path not in roots:
        path = os.path.dirname(path)  # noqa: PTH120 - a Path costs more than the call
    return path in roots


def upload_of(start: StartRun, work: WorkDirectory, files: Sequence[FileRef]) -> list[FileRef]:
    """Return the uploaded `files` as a snapshot names them, and each input as a link to its URI."""
    items = (*start.data, *start.model_weights)
    links = [FileRef(path=inputs.path_of(item), symlink=item.uri) for item in items]
    return [moved(entry, "", work.upload_prefix) for entry in (*files, *links)]


def own_manifests(snapshot: Snapshot, start: StartRun) -> Sequence[str]:
    """Return a rank's manifest if it has one, and those of removed ranks whose outputs it keeps."""
    return snapshot.manifests[start.rank :: start.nodes]


def plan_restore(
    start: StartRun,
    work: WorkDirectory,
    upload: Sequence[FileRef],
    ranks: Sequence[Manifest],
    snapshot: Snapshot,
) -> tuple[RestorePlan, Restored]:
    """Select the entries for one rank.

    Args:
        start: The run.
        work: Its working directory.
        upload: From `upload_of`.
        ranks: The manifests, with all entries in `files`. Those of `own_manifests` come first.
        snapshot: The snapshot that they belong to.

    Raises:
        IntertieError: SPEC_CONTRADICTION if this node cannot change an input as the snapshot does.
    """
    owned = len(own_manifests(snapshot, start))
    ranks = [_without_removed(rank) for rank in ranks]
    old_upload = set(ranks[0].disk.upload)
    written = [[f for f in rank.files if fingerprint(f) not in old_upload] for rank in ranks]
    own_disk = ranks[0].files if owned else ()
    found = _Findings(gaps=[gap for rank in ranks[:owned] for gap in rank.disk.gaps])
    if start.rank == 0:
        _check_sharing(start, snapshot, ranks[0], written[0], found)
    shared = [[f for f in tree if _is_on_rank_0(start, work, f)] for tree in written]
    if start.rank:
        elsewhere = {entry.path for tree in shared for entry in tree if not entry.directory}
        written = [[f for f in tree if f.path not in elsewhere] for tree in written]
        own_disk = tuple(f for f in own_disk if f.path not in elsewhere)
    own = _own_files(start, written[:owned], found)
    if collects_shared(start, ranks[0]):
        own = _with_shared(own, shared, found)
    files = merge_trees([[entry for entry in own_disk if entry.directory], own, own_disk])
    kept = set[str]()
    if start.checkpoint is not None and start.checkpoint.is_inherited:
        files, kept, replaced = _with_new_upload(files, upload, old_upload)
        found.warnings += replaced
    deleted = [path for path in ranks[0].disk.deleted if owned and not is_within(path, kept)]
    _check_inputs(work, [*deleted, *(entry.path for entry in files)])
    is_exception = exceptions(start, work)

    def is_on_disk(path: str) -> bool:
        return not is_exception(prefix_of(path), path.removeprefix(prefix_of(path)))

    files = [entry for entry in files if is_on_disk(entry.path)]
    cut = tuple(sorted(_cut_among(own, ranks) - kept))
    # A new rank has no work directory to get back, and neither has a task that starts from a home.
    if not owned or ranks[0].disk.is_home:
        kept.add(WORK_PREFIX.removesuffix("/"))
    kept.update(ranks[0].disk.withheld)
    uploaded_ns = {fingerprint(entry): entry.mtime_ns or 2**63 for entry in upload}
    known = {entry.path for entry in (*own_disk, *upload)}
    plan = RestorePlan(
        files=_in_order(files, ranks),
        deleted=tuple(filter(is_on_disk, deleted)),
        kept=tuple(kept),
        uploaded=tuple(f.path for f in files if f.mtime_ns <= uploaded_ns.get(fingerprint(f), -1)),
        unless_fresh=tuple(entry.path for entry in files if entry.path not in known),
        old_setup=_old_setup(start, ranks[0], files, upload) if owned else None,
    )
    doubts = (doubt for rank in ranks[:owned] for doubt in rank.disk.doubts)
    gaps = (*found.gaps, *(f"in an earlier run, {doubt}" for doubt in doubts))
    restored = Restored(cut=cut, warnings=tuple(found.warnings), gaps=gaps)
    return plan, _with_observed_files(changed(restored, setup=ranks[0].disk.setup), start, plan)


def _old_setup(
    start: StartRun, saved: Manifest, files: Sequence[FileRef], upload: Sequence[FileRef]
) -> OldSetup | None:
    stamps = set(saved.disk.setup)
    if not (
        stamps and start.execution.setup and start.checkpoint and start.checkpoint.is_inherited
    ):
        return None
    has_same_upload = set(map(fingerprint, upload)) == set(saved.disk.upload)
    if has_same_upload and script_stamp(start) in stamps:
        return None  # The same setup can generate other files, such as a new random split.
    return OldSetup(
        paths=tuple(entry.path for entry in files if stamp(entry) in stamps),
        given=tuple(entry.path for entry in upload if not entry.directory),
    )


def _with_observed_files(restored: Restored, start: StartRun, plan: RestorePlan) -> Restored:
    """Other ranks may get their state from rank 0, whose disk also has the shared directories."""
    if start.rank or start.always_restore:
        return restored
    uploaded = set(plan.uploaded)
    written = [entry for entry in plan.files if entry.path not in uploaded]
    # Adding to another task's files may be the purpose of `resume_from`.
    is_inherited = start.checkpoint is not None and start.checkpoint.is_inherited
    files = () if is_inherited else newest_files(written)
    watched = files_to_watch(written) if may_start_again(start) else ()
    return changed(restored, watched=watched, files=files)


def may_start_again(start: StartRun) -> bool:
    """Return False if the program may have recorded its progress on a volume.

    On an empty disk, it would then skip the work whose outputs are gone.
    """
    return not inputs.written_volumes(*start.data, *start.model_weights)


def _without_removed(rank: Manifest) -> Manifest:
    removed = set(rank.disk.removed)
    return changed(rank, files=tuple(entry for entry in rank.files if entry.path not in removed))


def _cut_among(files: Sequence[FileRef], ranks: Sequence[Manifest]) -> set[str]:
    """A file of another rank can be in another directory now, so its path does not identify it."""

    def identity(entry: FileRef) -> tuple[str, str, int]:
        return entry.path.rpartition("/")[2], entry.sha256, entry.mtime_ns

    paths = [set(rank.disk.cut) for rank in ranks]
    cut = {identity(f) for n, rank in enumerate(ranks) for f in rank.files if f.path in paths[n]}
    return {entry.path for entry in files if identity(entry) in cut}


def _own_files(start: StartRun, trees: list[list[FileRef]], found: _Findings) -> list[FileRef]:
    """Return what a rank wrote, and the outputs of each removed rank in a directory of its own."""
    own = list(trees[0]) if trees else []
    patterns = [f"{OUTPUTS_PREFIX}*", *(WORK_PREFIX + pattern for pattern in start.outputs)]
    outputs = OutputPatterns(patterns, MAX_MATCH_STEPS)
    for number, tree in enumerate(trees[1:], 1):
        rank = start.rank + number * start.nodes
        files = [f for f in tree if not (f.directory or is_shared(start, f.path))]
        same = set(map(fingerprint, own))
        if lost := [f for f in files if not (outputs.selects(f.path) or fingerprint(f) in same)]:
            # Without `outputs`, all that a rank has written is a part of the result.
            needed = [f for f in lost if is_save(f) or not (start.outputs or is_incidental(f.path))]
            names = quoted([entry.path for entry in needed or lost])
            text = f"the gang has shrunk, and {names} of rank {rank} was not restored"
            found.add(f"{text}; see gang.shared", is_gap=bool(needed))
        name = f"rank-{rank}"
        taken = with_parents(entry.path for entry in own)
        while OUTPUTS_PREFIX + name in taken:
            name += "_"
        directory = f"{OUTPUTS_PREFIX}{name}/"
        kept = {OUTPUTS_PREFIX: list[FileRef](), WORK_PREFIX: list[FileRef]()}
        for entry in files:
            if outputs.selects(entry.path):
                prefix = prefix_of(entry.path)
                kept[prefix].append(moved(entry, prefix, directory))
        if any(kept.values()):
            entries = merge_trees(list(kept.values()))
            own += entries
            text = f"the outputs of rank {rank} are now in {OUTPUT_DIRECTORY}/{name}"
            if _drops_declared(start, entries, directory):
                found.gaps.append(f"{text}, which `outputs` does not select")
            else:
                found.warnings.append(text)
    return own


def _drops_declared(start: StartRun, entries: Sequence[FileRef], directory: str) -> bool:
    """Return whether a file was a declared output until it was moved into `directory`."""
    declared = OutputPatterns(start.outputs, 2 * MAX_MATCH_STEPS)
    return any(
        declared.selects(entry.path.removeprefix(directory))
        and not declared.selects(entry.path.removeprefix(OUTPUTS_PREFIX))
        for entry in entries
    )


def collects_shared(start: StartRun, saved: Manifest) -> bool:
    """Return whether this is rank 0, and must fill a directory that was not shared before."""
    return start.rank == 0 and not set(shared_entries(start)) <= set(saved.disk.shared or ())


def _is_on_rank_0(start: StartRun, work: WorkDirectory, entry: FileRef) -> bool:
    """A writable input stays a rank's own, also within a shared directory."""
    return is_shared(start, entry.path) and not work.lower_layers(entry.path)[0]


def _with_shared(
    own: Sequence[FileRef], shared: Sequence[Sequence[FileRef]], found: _Findings
) -> list[FileRef]:
    files = merge_trees([own, *shared])
    kept = set(map(fingerprint, files))
    lost = [f for tree in shared for f in tree if f.is_file and fingerprint(f) not in kept]
    if lost:
        needed = [entry for entry in lost if not is_incidental(entry.path)]
        names = quoted({entry.path for entry in needed or lost})
        text = f"{names} differed between ranks; the lowest rank's is now shared"
        found.add(text, is_gap=bool(needed))
    return files


def _check_sharing(
    start: StartRun, snapshot: Snapshot, saved: Manifest, files: list[FileRef], found: _Findings
) -> None:
    """Say where the other ranks may miss `files` of rank 0. One shared save is enough for them."""
    if start.sharing is None:
        return
    changes = []
    if len(snapshot.manifests) > 1 and saved.disk.shared is None:
        changes.append("the snapshot is of a merged gang, but now only gang.shared is shared")
    is_work_shared = "." in start.sharing.directories
    for entry in sorted(set(saved.disk.shared or ()) - set(start.sharing.directories)):
        is_in_work = snapshot_prefix(entry).startswith(WORK_PREFIX)
        if not (is_work_shared and is_in_work):
            changes.append(f"{entry!r} is no longer shared, so only rank 0 got its files")
    if start.nodes > len(snapshot.manifests):
        changes.append("the gang has grown, and its new ranks have only the files in gang.shared")
    saves = [entry.path for entry in files if is_save(entry)]
    is_unshared = bool(saves) and not any(is_shared(start, path) for path in saves)
    for change in changes:
        found.add(change, is_gap=is_unshared)
    if start.checkpoint and start.checkpoint.has_uneven_saves and not start.sharing.is_explicit:
        # The federation has held its own task before this run, and the user has let it continue.
        is_accepted = start.is_guest and not start.checkpoint.is_inherited
        text = f"{UNEVEN_SAVES}, and each got only its own; see gang.shared"
        found.add(text, is_gap=not is_accepted)


def _with_new_upload(
    files: Sequence[FileRef], upload: Sequence[FileRef], old_upload: set[str]
) -> tuple[list[FileRef], set[str], list[str]]:
    """Return the entries that are still restored, the paths that the upload sets, and warnings."""
    removed = old_upload.difference(map(fingerprint, upload))
    added = [entry for entry in upload if fingerprint(entry) not in old_upload]
    kept = {entry.path for entry in added if not entry.directory}
    files = [entry for entry in files if fingerprint(entry) not in removed]
    merged = [entry for entry in merge_trees([added, files]) if entry.path not in kept]
    remaining = set(map(fingerprint, (*merged, *added)))
    lost = [entry.path for entry in files if entry.is_file and fingerprint(entry) not in remaining]
    warnings = [f"the new upload replaced the snapshot's {quoted(lost)}"] if lost else []
    return merged, kept, warnings


def _check_inputs(work: WorkDirectory, paths: Sequence[str]) -> None:
    read_only = tuple(f"{work.upload_prefix}{path}/" for path in work.mounts)
    if changes := [path for path in paths if path.startswith(read_only)]:
        raise error(
            Reason.SPEC_CONTRADICTION,
            f"data: the snapshot changes {quoted(changes)}, but that input is read-only here.",
            remedy="Set its `mode: copy`.",
        )


def _in_order(files: Sequence[FileRef], ranks: Sequence[Manifest]) -> tuple[FileRef, ...]:
    """A manifest orders only its newest entries. Otherwise the modification time decides."""
    older = {entry.path: entry for entry in files}
    newest = [[older.pop(path) for path in rank.order if path in older] for rank in ranks]
    return (
        *sorted(older.values(), key=lambda entry: entry.mtime_ns),
        *heapq.merge(*newest, key=lambda entry: entry.mtime_ns),
    )
