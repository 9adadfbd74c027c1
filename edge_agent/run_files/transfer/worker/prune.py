"""Find the superseded snapshots below a `checkpoint.uri`. `intertie.tree.s3` has the layout.

The bucket's listing is the only record, so this also finds what a crashed agent has left.
"""

import re

from obstore.store import S3Store

from edge_agent.run_files.transfer.jobs import PruneSnapshots
from intertie.model.token import Token
from intertie.tree.s3 import MANIFEST_MARKER, verified_manifest

_KEY = re.compile(r"([\w-]+/(\d+-\d+\.\d+)/\d+)/([0-9a-f]{64})(?:\.manifest)?")


def superseded_keys(store: S3Store, root: str, job: PruneSnapshots) -> list[list[str]]:
    """Return the keys to delete, in rounds. `root` is the key of `job.prefix`. Blocks.

    Manifests come first, because only their markers lead to them after an interruption.
    """
    prefix = f"{root}/" if root else ""
    directory = job.location if job.older_than is None else job.location.partition("/")[0]
    manifests = []
    objects = set()
    needed = set()
    for key in (each["path"] for page in store.list(prefix + directory) for each in page):
        if not (match := _KEY.fullmatch(key.removeprefix(prefix))):
            continue
        location, token, digest = match.groups()
        is_older = job.older_than is not None and Token.parse(token) < job.older_than
        if location != job.location and not is_older:
            continue
        objects.add(key)
        manifest_key = f"{prefix}manifests/{digest}"
        if key.endswith(MANIFEST_MARKER) and digest in job.keep:
            manifest = verified_manifest(digest, bytes(store.get(manifest_key).bytes()))
            needed |= {key, *(f"{prefix}{location}/{blob}" for blob in manifest.blobs)}
        elif key.endswith(MANIFEST_MARKER):
            manifests.append(manifest_key)
    return [manifests, sorted(objects - needed)]
