"""The site cache keeps its limit, and no node can use it to read or delete other data."""

import hashlib
import secrets
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from intertie.api.agent.v1 import site_cache_service_pb2 as pb
from intertie.base.clock import SystemClock
from intertie.errors import CallerError
from regional.domain import site_cache as rules
from regional.server import node_blobs, site_cache
from regional.server.node_blobs import NodeBlobs
from serverlib.blobs.input_index import InputIndex, StoredPart, encode_input_index
from serverlib.blobs.references import StorageClass
from serverlib.runtime.commit_loop import CommitLoop
from tests.support.blob_table import stored_digests
from tests.support.regional_harness import RegionHarness, commit_loop_of

SIZE = 10_000
PILOT = "pilot"


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


class Site:
    """A cache for three inputs. The calling node holds a run of each project."""

    def __init__(self, commit_loop: CommitLoop, access: NodeBlobs) -> None:
        self.node = SimpleNamespace(name="node")
        self.user = "ada"
        self.access = access
        self.cache = site_cache.SiteCacheServicer(
            commit_loop,
            lambda task, _run: [
                Mock(node=self.node.name, project=task, request=Mock(cache_owner=self.user))
            ],
            self.access,
            SystemClock(),
            35_000,
            86_400_000,
        )

    async def claim(
        self, project: str, source: str, version: str = "1", size: int = SIZE
    ) -> pb.ClaimInputResponse:
        self.last_claim = secrets.token_hex(32)
        request = pb.ClaimInputRequest(
            task=project,
            claim=self.last_claim,
            source=digest(source),
            version=digest(version),
            size_bytes=size,
            credentials=digest(self.user),
        )
        return await self.cache.ClaimInput(request, Mock())

    async def add(self, project: str, source: str, version: str = "1", foreign: str = "") -> str:
        reply = await self.claim(project, source, version)
        assert reply.outcome == pb.CLAIM_OUTCOME_GRANTED
        claimed = self.access.claim_lease(self.last_claim)
        assert claimed is not None
        record = partial(self.access.space.record, claimed[0])
        put = partial(self.access.references.blobs.of(project).put, record=record)
        blob = await put((reply.entry_id + version).encode().ljust(SIZE))
        parts = {"own": StoredPart(blob, SIZE)}
        if foreign:
            parts["foreign"] = StoredPart(foreign, 1)
        index = await put(encode_input_index(reply.entry_id, InputIndex(parts=parts)))
        release = pb.ReleaseInputRequest(claim=self.last_claim, index=index, is_complete=True)
        await self.cache.ReleaseInput(release, Mock())
        return blob

    async def exist(self, *digests: str) -> list[bool]:
        await self.access.references.collect()
        stored = stored_digests(self.access.references.blobs.url)
        return [each in stored for each in digests]


@pytest.fixture
async def site(harness: RegionHarness, monkeypatch: pytest.MonkeyPatch) -> Site:
    region = await harness.start()
    assert region.data is not None
    site = Site(commit_loop_of(region), region.data.node_blobs)
    monkeypatch.setattr(site_cache, "caller", lambda: site.node)
    monkeypatch.setattr(node_blobs, "is_pilot", PILOT.__eq__)
    monkeypatch.setattr(node_blobs, "live_pilot", lambda *_: Mock(is_sandboxed=False))
    return site


async def test_projects_share_neither_inputs_nor_evictions(site: Site) -> None:
    quiet = await site.add("quiet", "a")
    busy = [await site.add("busy", source) for source in "abcd"]
    assert await site.exist(quiet, *busy) == [True, False, False, True, True]
    assert (await site.claim("busy", "huge", size=4 * SIZE)).outcome == pb.CLAIM_OUTCOME_REFUSED
    assert (await site.claim("busy", "c")).outcome == pb.CLAIM_OUTCOME_CACHED


async def test_guests_give_up_their_inputs_before_the_owner(site: Site) -> None:
    own = [await site.add("eu", source) for source in "ab"]
    guest = await site.add("guest", "a")
    await site.add("eu", "c")
    assert await site.exist(guest, *own) == [False, True, True]


async def test_nothing_is_evicted_for_a_project_that_has_used_its_share(site: Site) -> None:
    cached = [await site.add("other", source) for source in "abc"]
    site.access.space._max_bytes = 100 * SIZE
    table = site.access.references
    await table.put(table.new("lab", "t", "a", StorageClass.RESULT), {digest(""): 81 * SIZE})
    assert (await site.claim("lab", "a")).outcome == pb.CLAIM_OUTCOME_REFUSED
    assert all(await site.exist(*cached))


async def test_a_nearly_full_disk_is_left_to_runs(site: Site) -> None:
    site.access.space._max_bytes = SIZE
    assert (await site.claim("lab", "a")).outcome == pb.CLAIM_OUTCOME_REFUSED


async def test_a_new_version_deletes_only_the_blobs_of_the_old_one(site: Site) -> None:
    old = await site.add("lab", "a")
    others = [await site.add("lab", source) for source in "bc"]
    new = await site.add("lab", "a", "2")
    assert await site.exist(old, new, *others) == [False, True, True, True]


async def test_a_waiting_node_takes_over_a_stalled_claim(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    await site.claim("lab", "a")
    assert (await site.claim("lab", "a")).outcome == pb.CLAIM_OUTCOME_WAIT
    monkeypatch.setattr(rules, "STALL_MS", 0)
    assert (await site.claim("lab", "a")).outcome == pb.CLAIM_OUTCOME_GRANTED


async def test_a_pilot_without_a_sandbox_reads_from_nodes_but_cannot_write_for_them(
    site: Site,
) -> None:
    blob = await site.add("lab", "a")
    site.node.name = PILOT
    await site.claim("lab", "a", "a guess", size=0)
    assert blob not in site.access.granted.get(PILOT, ())
    with pytest.raises(CallerError, match="this node has uploaded"):
        await site.add("lab", "theft", foreign=blob)
    assert (await site.claim("lab", "a")).outcome == pb.CLAIM_OUTCOME_CACHED
    assert blob in site.access.granted[PILOT]

    await site.add("lab", "b")
    assert (await site.claim("lab", "b")).outcome == pb.CLAIM_OUTCOME_CACHED
    site.user = "bob"
    assert [(await site.claim("lab", source, size=0)).index for source in "ab"] == ["", ""]
    site.user = "ada"
    site.node.name = "node"
    assert (await site.claim("lab", "b")).index == ""
