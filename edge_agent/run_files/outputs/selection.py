"""Select and upload the outputs of an ended run. All calls but `upload_outputs` block."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from edge_agent.containment.cpu_allowance import CpuAllowance
from edge_agent.domain.snapshot import quoted
from edge_agent.run_files.contents.tool_credentials import tool_credentials_among
from edge_agent.run_files.transfer.blobs import RegionBlobs
from edge_agent.run_files.transfer.reservations import reserve_tree
from edge_agent.run_files.transfer.small_trees import SmallTrees, is_small
from intertie.base.values import changed
from intertie.functions.protocol import RESULTS_FILE
from intertie.model.manifest import MAX_FILES, tree_size
from intertie.model.outputs import (
    MAX_MATCH_STEPS,
    OutputPatterns,
    missing_outputs,
    unmatched_patterns,
)
from intertie.model.secrets import secret_names
from intertie.model.spec import FileRef
from intertie.model.task import OutputTree
from intertie.model.texts import abbreviated, relative_path_error
from intertie.tree.packer import Listed, Packer, SendBlob, TreePlan, plan_tree
from intertie.tree.reader import Pace, RefusedError, TreeReader, broken_links, link_destination
from serverlib.model.agent_session import StartRun

_MAX_RESOLVED_LINKS = 100
"""Each costs a scan. Further links to undeclared files stay links, with a warning."""


@dataclass(slots=True)
class Outputs:
    """What to upload and report. An error fails a run that would otherwise succeed."""

    entries: list[FileRef] = field(default_factory=list)
    side_directories: tuple[str, ...] = ()
    """The prefixes of the entries that are beside the top level, such as `_checkpoint/`."""
    trees: tuple[OutputTree, ...] = ()
    unmatched: tuple[int, ...] = ()
    """For a rank of a gang: the indexes of the declared outputs that it did not write."""
    errors: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    holds_task: bool = False
    """Whether the errors are about storing the result, so that the task waits for its user."""
    exceeds_store: bool = False
    """Whether the result can never fit into the region's store."""
    withheld: str = ""
    """What a result lacks to protect a secret. Its user may accept that."""


def read_outputs(tree: TreeReader, start: StartRun, exported: Sequence[str]) -> Outputs:
    """Return the declared outputs of a run.

    Files that match a pattern in `exported` are already stored elsewhere, and are left out.

    Raises:
        RefusedError: there are too many files or bytes.
        IntertieError: TOO_LARGE if matching the patterns takes too long.
        OSError: the directory cannot be read.
    """
    result = Outputs()
    selected = select_outputs(tree, start.outputs, result)
    paths = [entry.path for entry in selected]
    if exported:
        kept = [pattern for pattern in start.outputs if pattern not in exported]
        matcher = OutputPatterns(kept, MAX_MATCH_STEPS)
        selected = [entry for entry in selected if matcher.matching(entry.path)]
    result.entries = without_credentials(tree, start, selected, result)
    check_limits(result.entries, start)
    unmatched = unmatched_patterns(start.outputs, paths)
    if start.nodes > 1:
        result.unmatched = unmatched  # Any rank may write an output, so the region decides.
    elif unmatched:
        result.errors.append(missing_outputs([start.outputs[index] for index in unmatched]))
    return result


def check_limits(entries: Sequence[FileRef], start: StartRun) -> None:
    """Raise RefusedError if a rank's outputs have too many files or bytes."""
    if (size := tree_size(entries)) > start.disk:  # Sparse files count in full.
        raise RefusedError(f"the files have {size} bytes, and resources.disk allows {start.disk}")
    if len(entries) > MAX_FILES:
        raise RefusedError(f"there are more than {MAX_FILES} files")


def without_credentials(
    tree: TreeReader, start: StartRun, entries: list[FileRef], result: Outputs
) -> list[FileRef]:
    """Leave out the credential files that a snapshot also omits, unless `outputs` has their path.

    Outputs are copied to a second region, and the whole project can read them.
    """
    if not secret_names(start.execution):
        return entries
    found = tool_credentials_among(tree, (e for e in entries if e.path not in start.outputs))
    withheld = {entry.hardlink or entry.path for entry in found}
    if withheld:
        result.warnings.append(
            f"not outputs, to protect a credential: {quoted(withheld)} "
            "(to keep such a file, list its exact path in `outputs`)"
        )
    return [entry for entry in entries if (entry.hardlink or entry.path) not in withheld]


async def upload_outputs(
    reader: TreeReader, outputs: Outputs, blobs: RegionBlobs, *, is_result: bool = False
) -> None:
    """Upload the `entries` of some outputs, and set their `trees`.

    `is_result` says that their run has succeeded.

    Raises:
        NeverFitsError: the region's store is too small for them.
        RefusedError: a file has changed since it was listed.
        IntertieError: the region rejected a blob.
        OSError: a file cannot be read.
    """
    if not outputs.entries:
        return
    plans = await asyncio.to_thread(_plan_trees, outputs)
    if is_small([plan for _, plan in plans]):
        small = SmallTrees()
        trees = await _pack_trees(reader, outputs, plans, small.add, small.add)
        if await small.upload(blobs, [tree.sha256 for tree in trees] if is_result else ()):
            outputs.trees += trees
            return
    whole = plans[0][1]
    if len(plans) > 1:
        whole = await asyncio.to_thread(plan_tree, map(Listed, outputs.entries))
    hash_tree = partial(Packer(reader).pack, whole)
    send = await reserve_tree(blobs, whole.new_bytes, hash_tree, must_fit=True)
    outputs.trees += await _pack_trees(
        reader, outputs, plans, send, lambda manifest: blobs.upload([manifest])
    )


def _plan_trees(outputs: Outputs) -> list[tuple[list[FileRef], TreePlan]]:
    """A second tree shows a reader which directories are ours, whatever names the task has used."""
    top, side = list[FileRef](), list[FileRef]()
    for entry in outputs.entries:
        (side if entry.path.startswith(outputs.side_directories) else top).append(entry)
    return [(entries, plan_tree(map(Listed, entries))) for entries in (top, side) if entries]


async def _pack_trees(
    reader: TreeReader,
    outputs: Outputs,
    plans: Sequence[tuple[list[FileRef], TreePlan]],
    send: SendBlob,
    send_manifest: SendBlob,
) -> tuple[OutputTree, ...]:
    trees = []
    for entries, plan in plans:
        # Users compare the checksums with those of their copies.
        packed = await Packer(reader, send, with_checksums=True).pack(plan)
        await send_manifest(packed.manifest)
        is_side = entries[0].path.startswith(outputs.side_directories)
        tree = OutputTree(
            sha256=packed.manifest.sha256,
            size=tree_size(entries),
            is_saved=not is_side,
            is_undeclared=is_side,
            is_call_results=all(entry.path == RESULTS_FILE for entry in entries),
        )
        trees.append(tree)
    return tuple(trees)


def select_outputs(tree: TreeReader, patterns: Sequence[str], result: Outputs) -> list[FileRef]:
    """Return the entries to keep, sorted by path, and add to `result` what is left out."""
    with CpuAllowance() as cpu:
        return _select(tree, patterns, result, cpu.pace)


def _select(
    tree: TreeReader, patterns: Sequence[str], result: Outputs, pace: Pace
) -> list[FileRef]:
    matcher = OutputPatterns(patterns, 2 * MAX_MATCH_STEPS)  # Each path is matched twice.
    listing = tree.scan(lambda path, is_dir: matcher.selects(path, or_parent=is_dir), pace=pace)
    entries = {e.path: e for e in listing.entries if matcher.selects(e.path)}
    broken = []
    for number, link in enumerate(broken_links(list(entries.values()), pace)):
        if len(entries) > MAX_FILES:
            raise RefusedError(f"there are more than {MAX_FILES} files")
        may_resolve = patterns and number < _MAX_RESOLVED_LINKS
        if may_resolve and (content := _link_content(tree, link, pace)):
            del entries[link.path]
            entries |= {entry.path: entry for entry in content}
        elif link.path in patterns:
            del entries[link.path]
            result.errors.append(
                f"the output {link.path} cannot be kept: it is a symbolic link to something that is"
                " not in the output directory; copy the file instead"
            )
        else:
            broken.append(repr(link.path))
    if listing.lost:
        result.errors.append(f"files cannot be kept: {abbreviated(listing.lost)}")
    elif listing.skipped:
        result.warnings.append(f"not kept: {abbreviated(listing.skipped)}")
    if broken:
        result.warnings.append(f"links kept without their targets: {abbreviated(broken)}")
    return [entries[path] for path in sorted(entries)]


def _link_content(tree: TreeReader, link: FileRef, pace: Pace) -> list[FileRef]:
    """Return the link's target under the link's name, as for `last.pt` -> an undeclared `e9.pt`."""
    target = link_destination(link)
    listing = tree.scan(
        lambda path, _: f"{target}/".startswith(f"{path}/") or path.startswith(f"{target}/"),
        pace=pace,
    )
    content = [
        changed(
            entry,
            path=link.path + entry.path.removeprefix(target),
            hardlink=entry.path if entry.is_file else "",
        )
        for entry in listing.entries
        if entry.path.startswith(f"{target}/") or (entry.path == target and not entry.symlink)
    ]
    return [] if any(relative_path_error(entry.path) for entry in content) else content
