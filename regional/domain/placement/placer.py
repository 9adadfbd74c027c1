"""Find the best nodes and devices for a run: filter, score, and choose a domain for a gang.

A search scores only the fullest and the emptiest fitting node of each bucket of the `NodeIndex`,
so its cost does not depend on the number of nodes. Only a gang in a region with racks or blocks
visits every node that has space for a rank.

A run without devices leaves each free device of its node the CPU and memory of a default size. If
it would then fit nowhere even in an empty pool, it may use them, but only one such run on a node.
"""

import random
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from enum import Enum, auto
from functools import partial
from itertools import islice, product

from intertie.base.values import Value, changed
from intertie.model.pool import WHOLE, Device, Location, ResourceRequest
from intertie.rules.scheduling.settings import PlacementPolicy
from regional.domain.placement.device_topology import closest_devices, describe_devices, reach_of
from regional.domain.placement.fragmentation import TaskMix
from regional.domain.placement.node_index import SHARE_STEP, Bucket, IndexEntry, NodeIndex
from regional.domain.placement.resources import (
    ANY_PROJECT,
    Claim,
    NodeResources,
    NodeType,
    SharedDevice,
    share_on,
)
from regional.domain.placement.scoring import NodeCandidate, NodeScorer, Rank
from regional.domain.runs.rendezvous import is_loopback
from serverlib.rules.capability.matching import needs_link
from serverlib.rules.capability.topology import (
    Domain,
    domain_of,
    format_domain,
    levels_to_try,
    required_level,
)

_MAX_CACHED_RANKS = 50_000
_CACHED_RANKS_PER_NODE = 64
_MAX_LOCAL_NODES = 64
"""How many of the nodes that have a run's data are scored, in addition to the usual candidates."""
_MAX_DRAWS = 16
_NOWHERE = Location()
_RankKey = tuple[ResourceRequest, NodeResources, NodeType, int]


class RankPlacement(Value, frozen=True):
    """The node and the device indices for one rank, and the thousandths of each device."""

    node: str
    devices: tuple[int, ...]
    share: int = WHOLE
    reason: str = ""
    """Why this node and these devices were chosen, for `intertie task explain`."""


class _KeptResources(Enum):
    """Whether a request may use the CPU and memory that a node keeps for its free devices."""

    USABLE = auto()
    FORBIDDEN = auto()
    ONE_RUN = auto()
    """It fits nowhere else. It may use them unless other runs without devices already do."""
    PROMISED = auto()
    """It has waited for its reservation. What runs with devices hold does not count against it."""


class _Search(Value, frozen=True):
    request: ResourceRequest
    tenants: tuple[str, ...]
    excluded: Collection[str]
    only: Collection[str] | None
    locality: Mapping[str, float]
    kept: _KeptResources
    risk_cost: float = 0.0

    def large_enough(self, bucket: Bucket) -> tuple[list[IndexEntry], int]:
        return bucket.large_enough(self.request, leaves_kept=self.kept is _KeptResources.FORBIDDEN)

    def limit_ranks(self, node: NodeResources, ranks: int) -> int:
        """Return how many of the ranks that fit on a node leave enough for its free devices."""
        if self.kept is _KeptResources.USABLE or not ranks:
            return ranks
        allowed = node.ranks_beside_free_devices(self.request)
        if not allowed and self.kept is _KeptResources.ONE_RUN:
            allowed = int(not node.is_crowded_by_cpu_runs())
        if not allowed and self.kept is _KeptResources.PROMISED:
            with_rank = node.plus(Claim(self.request, ANY_PROJECT))
            allowed = int(not with_rank.is_crowded_by_cpu_runs())
        return min(ranks, allowed)

    def max_ranks(self, node: NodeResources, kind: NodeType) -> int:
        return self.limit_ranks(node, node.max_ranks(self.request, kind, self.tenants))


class Placer:
    """Answers placement questions about a set of nodes.

    `allocate` works only inside `what_if`, which undoes it. The real state changes only through
    `put`.

    `capacity` has the same nodes as if they were empty. Without it, nothing is kept for free
    devices. That suits the empty nodes themselves: the rule never changes whether a run can fit.
    """

    def __init__(
        self,
        policy: PlacementPolicy | None = None,
        mix: TaskMix | None = None,
        capacity: Placer | None = None,
    ) -> None:
        self._capacity = capacity
        self._is_promised = False
        self._policy = policy or PlacementPolicy()
        self._mix = mix or TaskMix()
        self._scorer = NodeScorer(self._policy, self._mix)
        self._index = NodeIndex()
        self._undo: list[dict[str, NodeResources | None]] = []
        self._ranks: dict[_RankKey, tuple[Rank, float]] = {}
        """The rank of recent candidates without signals, and the cost of their signals."""
        self._ranks_version = 0
        self._located = 0
        self._counts: dict[tuple[ResourceRequest, int], int] = {}
        """The results of `count` since the last change."""
        self._fits_beside_devices: dict[ResourceRequest, bool] = {}
        """The results of `can_leave_kept` since the last change."""
        self.saturated: dict[str, tuple[str, ...]] = {}
        """The saturated nodes, with the readings that saturate them."""

    def set_policy(self, policy: PlacementPolicy) -> None:
        """Use another policy for the following questions."""
        if policy != self._policy:
            self._policy = policy
            self._scorer = NodeScorer(policy, self._mix)
            self._ranks = {}
            self._counts.clear()

    @property
    def nodes(self) -> Mapping[str, NodeResources]:
        """A live view of the free resources of each node."""
        return self._index.nodes

    def put(self, node_id: str, node: NodeResources | None) -> None:
        """Add or replace a node, or remove it if `node` is None."""
        old = self._index.nodes.get(node_id)
        if self._undo:
            self._undo[-1].setdefault(node_id, old)
        self._located += _is_located(node) - _is_located(old)
        self._index.put(node_id, node)
        self._counts.clear()
        self._fits_beside_devices.clear()
        if node is not None and node.hardware.saturated:
            self.saturated[node_id] = node.hardware.saturated
        else:
            self.saturated.pop(node_id, None)

    def occupied_shares(self, request: ResourceRequest) -> set[int]:
        """Return the thousandths that a share would occupy of each kind of unused device."""
        return {
            bucket.kind.partition or share_on(request, bucket.kind) or WHOLE
            for bucket in self._index.buckets(request, ())
            if any(entry.node.max_ranks(request, bucket.kind, ()) for entry in bucket.by_cpu)
        }

    # --- what-if ---------------------------------------------------------------------------------

    @contextmanager
    def what_if(self) -> Iterator[None]:
        """Undo all changes of the block when it ends. Blocks can be nested."""
        self._undo.append({})
        try:
            yield
        finally:
            for node_id, node in list(self._undo[-1].items()):
                self.put(node_id, node)
            self._undo.pop()

    @contextmanager
    def for_reservation(self) -> Iterator[None]:
        """Within the block, answer for a run that has waited for reserved nodes.

        Runs with devices may have started meanwhile, and may hold more than was kept for them. If
        that could delay a waiting run without devices, they would have to wait behind it instead,
        and their devices would be idle.
        """
        before = self._is_promised
        self._is_promised = True
        try:
            yield
        finally:
            self._is_promised = before

    def allocate(
        self, request: ResourceRequest, project: str, ranks: Iterable[RankPlacement]
    ) -> None:
        """Subtract a placement that `find` has returned."""
        assert self._undo, "only a what-if allocates"
        for rank in ranks:
            claim = Claim(request, project, rank.devices, rank.share)
            self.put(rank.node, self.nodes[rank.node].plus(claim))

    # --- questions -------------------------------------------------------------------------------

    def find(
        self,
        request: ResourceRequest,
        project: str = "",
        *,
        excluded: Collection[str] = (),
        only: Collection[str] | None = None,
        locality: Mapping[str, float] | None = None,
        sensitivity: float = 0.0,
    ) -> tuple[RankPlacement, ...]:
        """Return the best placement, with one entry per rank, or () if the request does not fit.

        Saturated nodes are used only if the request does not fit without them.

        Args:
            request: The resources of each rank, and the number of ranks.
            project: The run's project. It decides which partly used devices the run may join.
            excluded: Nodes that must not be used.
            only: If given, the only nodes that may be used. Each of them is scored.
            locality: For some nodes, the part of the run's data that they have, from 0 to 1.
            sensitivity: How much the run loses on an unreliable node (`Job.sensitivity`).
        """
        search = self._search(request, project, excluded, only, locality)
        search = changed(search, risk_cost=sensitivity * self._policy.reliability_weight)
        if not self.saturated:
            return self._find(search)
        ranks = self._find(changed(search, excluded={*excluded, *self.saturated}))
        note = f"avoided {describe_saturation(self.saturated)}"
        if not ranks:
            ranks = self._find(search)
            used = {r.node: self.saturated[r.node] for r in ranks if r.node in self.saturated}
            note = f"no other node had space, so it uses {describe_saturation(used)}"
        return tuple(changed(rank, reason=f"{rank.reason}; {note}") for rank in ranks)

    def _find(self, search: _Search) -> tuple[RankPlacement, ...]:
        if search.request.nodes > 1:
            return self._find_gang(search)
        candidates = list(self._sample(search))
        if not candidates:
            return ()
        best = min(candidates, key=lambda candidate: self._rank(candidate, search))
        avoided = self._avoided(candidates, [best], search)
        return (self._place(best, search, f"best of {len(candidates)} candidates", avoided),)

    def fits(
        self,
        request: ResourceRequest,
        project: str = "",
        *,
        excluded: Collection[str] = (),
        only: Collection[str] | None = None,
    ) -> bool:
        """Return whether `find` would succeed. This is cheaper, because it scores nothing."""
        return self._fits(self._search(request, project, excluded, only))

    def _fits(self, search: _Search) -> bool:
        request = search.request
        groups: dict[object, set[str]] = {}
        for key, candidate in self._by_domain(self._all(search), request, required_level(request)):
            groups.setdefault(key, set()).add(candidate.node.id)
            if len(groups[key]) == request.nodes:
                return True
        return False

    def fitting_nodes(
        self, request: ResourceRequest, project: str = "", *, excluded: Collection[str] = ()
    ) -> Iterator[NodeResources]:
        """Yield each node that has space for one rank. Change nothing while iterating."""
        seen: set[str] = set()
        for candidate in self._all(self._search(request, project, excluded)):
            if candidate.node.id not in seen:
                seen.add(candidate.node.id)
                yield candidate.node

    def has_space(self, node: NodeResources, request: ResourceRequest, project: str = "") -> bool:
        """Return whether one rank fits on a node, which need not be in the index."""
        search = self._search(request, project)
        return any(search.max_ranks(node, kind) for kind in node.devices)

    def must_leave_kept(self, request: ResourceRequest) -> bool:
        """Return whether a request may never use what nodes keep for their free devices."""
        return self._kept_for(request) is _KeptResources.FORBIDDEN

    def claim_on(self, node: NodeResources, request: ResourceRequest, project: str) -> Claim | None:
        """Return what one rank would take on a node, or None if it does not fit."""
        for candidate in _candidates_on(node, self._search(request, project)):
            devices = tuple(device.index for device in _devices_of(candidate, request))
            return Claim(request, project, devices, candidate.share or WHOLE)
        return None

    def count(
        self,
        request: ResourceRequest,
        limit: int,
        *,
        allocate: bool = False,
        excluded: Collection[str] = (),
    ) -> int:
        """Return how many runs of a request fit at once, up to `limit`. This does not score.

        With `allocate`, the runs are also subtracted, which needs a `what_if`.
        """
        if allocate or excluded:
            return self._count(self._search(request, "", excluded), limit, allocate=allocate)
        if (request, limit) not in self._counts:
            if len(self._counts) >= _MAX_CACHED_RANKS:
                self._counts.clear()
            self._counts[request, limit] = self._count(self._search(request, ""), limit)
        return self._counts[request, limit]

    def count_when_empty(self, request: ResourceRequest, limit: int) -> int:
        """Return what `count` would if the nodes had no runs."""
        assert self._capacity is not None, "this placer knows its empty nodes"
        search = self._search(request, "")
        if search.kept is _KeptResources.USABLE:
            return self._capacity.count(request, limit)
        return self._capacity._count(search, limit)  # noqa: SLF001  # it is of this class

    def _count(self, search: _Search, limit: int, *, allocate: bool = False) -> int:
        request = search.request
        groups: dict[object, dict[str, tuple[NodeCandidate, int]]] = {}
        ranks = 0
        for key, found in self._by_domain(self._all(search), request, required_level(request)):
            group = groups.setdefault(key, {})
            if found.node.id not in group:
                slots = min(limit, search.max_ranks(found.node, found.kind))
                group[found.node.id] = found, slots
                ranks += slots
            if ranks >= limit * request.nodes and len(groups) == 1:
                break
        total = 0
        for group in groups.values():
            units = _count_gangs([slots for _, slots in group.values()], request, limit - total)
            total, left = total + units, units * request.nodes
            for found, slots in group.values() if allocate else ():
                left -= self._fill(found, search, min(units, slots, left))
        return total

    def _fill(self, first: NodeCandidate, search: _Search, ranks: int) -> int:
        """Allocate up to `ranks` ranks on one node, and return how many."""
        assert self._undo, "only a what-if allocates"
        node = self.nodes[first.node.id]
        request = search.request
        placed = 0
        if not request.devices:
            # A claim without a project would count as the owner's use outside Intertie.
            node, placed = node.plus(*[Claim(request, ANY_PROJECT)] * ranks), ranks
        while placed < ranks and (options := list(_candidates_on(node, search))):
            devices = tuple(device.index for device in _devices_of(options[0], request))
            node, placed = node.plus(Claim(request, "", devices, options[0].share)), placed + 1
        if placed:
            self.put(node.id, node)
        return placed

    # --- filter ----------------------------------------------------------------------------------

    def _search(
        self,
        request: ResourceRequest,
        project: str,
        excluded: Collection[str] = (),
        only: Collection[str] | None = None,
        locality: Mapping[str, float] | None = None,
    ) -> _Search:
        tenants: tuple[str, ...] = (project,) if request.sharing and project else ()
        if request.sharing == "soft" and self._policy.share_across_projects:
            tenants += (ANY_PROJECT,)
        if request.only_nodes and only is None:
            only = request.only_nodes
        return _Search(request, tenants, excluded, only, locality or {}, self._kept_for(request))

    def _kept_for(self, request: ResourceRequest) -> _KeptResources:
        if request.devices or self._capacity is None or not self._policy.keep_for_devices:
            return _KeptResources.USABLE
        if self._capacity.can_leave_kept(request):
            return _KeptResources.PROMISED if self._is_promised else _KeptResources.FORBIDDEN
        return _KeptResources.ONE_RUN

    def can_leave_kept(self, request: ResourceRequest) -> bool:
        """Return whether a request fits without what the nodes keep for their free devices."""
        known = self._fits_beside_devices
        if request not in known:
            if len(known) >= _MAX_CACHED_RANKS:
                known.clear()
            search = changed(self._search(request, ""), kept=_KeptResources.FORBIDDEN)
            known[request] = self._fits(search)
        return known[request]

    def _all(self, search: _Search) -> Iterator[NodeCandidate]:
        """Yield every candidate. A node can appear more than once."""
        if search.only is not None:
            yield from self._on_nodes(sorted(search.only), search)
            return
        for bucket in self._index.buckets(search.request, search.tenants):
            entries, start = search.large_enough(bucket)
            for at in range(start, len(entries)):
                if (candidate := _candidate_in(bucket, entries[at].node, search)) is not None:
                    yield candidate

    def _on_nodes(self, node_ids: Iterable[str], search: _Search) -> Iterator[NodeCandidate]:
        for node_id in node_ids:
            if node_id in self.nodes:
                yield from _candidates_on(self.nodes[node_id], search)

    def _sample(self, search: _Search) -> Iterator[NodeCandidate]:
        """Yield the fullest and the emptiest candidate of each bucket, and the nodes with data."""
        if search.only is not None:
            yield from self._all(search)
            return
        if self._policy.policy == "random":
            yield from self._draw(search)
            return
        yield from self._on_nodes(islice(search.locality, _MAX_LOCAL_NODES), search)
        for bucket in self._index.buckets(search.request, search.tenants):
            entries, start = search.large_enough(bucket)
            for first in range(start, len(entries)):
                if (fullest := _candidate_in(bucket, entries[first].node, search)) is None:
                    continue
                yield fullest
                for last in range(len(entries) - 1, first, -1):
                    if entries[last][:2] == entries[first][:2]:
                        break
                    if (emptiest := _candidate_in(bucket, entries[last].node, search)) is not None:
                        yield emptiest
                        break
                break

    def _draw(self, search: _Search) -> Iterator[NodeCandidate]:
        """Yield one random candidate, if there is any. The same state gives the same one."""
        rng = random.Random(self._index.free_cpu)
        buckets = list(self._index.buckets(search.request, search.tenants))
        tails = [search.large_enough(bucket) for bucket in buckets]
        sizes = [len(entries) - start for entries, start in tails]
        for at in rng.choices(range(len(sizes)), sizes, k=_MAX_DRAWS) if any(sizes) else ():
            entries, start = tails[at]
            node = entries[rng.randrange(start, len(entries))].node
            if (candidate := _candidate_in(buckets[at], node, search)) is not None:
                yield candidate
                return
        yield from islice(self._all(search), 1)

    # --- score -----------------------------------------------------------------------------------

    def _rank(self, candidate: NodeCandidate, search: _Search, *, signals: bool = True) -> Rank:
        # Each change of a node makes its entries useless, so a small pool needs few.
        limit = min(_MAX_CACHED_RANKS, _CACHED_RANKS_PER_NODE * len(self._index.nodes))
        if self._ranks_version != self._mix.version or len(self._ranks) >= limit:
            self._ranks, self._ranks_version = {}, self._mix.version
        device = candidate.shared.device.index if candidate.shared is not None else -1
        key = (search.request, candidate.node, candidate.kind, device)
        cached = self._ranks.get(key)
        if cached is None:
            cost = sum(_signal_costs(candidate, search.request).values())
            cached = self._ranks[key] = self._scorer.rank(candidate, search.request), cost
        rank, signal_cost = cached
        if signal_cost and signals:
            rank = (rank[0] + signal_cost, *rank[1:])
        if risk := candidate.node.hardware.reliability.risk:
            rank = (rank[0] + search.risk_cost * risk, *rank[1:])
        if local := search.locality.get(candidate.node.id):
            return (rank[0] - local, *rank[1:])
        return rank

    def _avoided(
        self, candidates: Iterable[NodeCandidate], chosen: list[NodeCandidate], search: _Search
    ) -> str:
        """Name the best node that lost only because of its signals, or return ""."""
        others = [c for c in candidates if c.node.hardware.signals is not None and c not in chosen]
        if not others:
            return ""
        plain_rank = partial(self._rank, search=search, signals=False)
        best = min(others, key=plain_rank)
        costs = _signal_costs(best, search.request)
        if not costs or plain_rank(best) > max(map(plain_rank, chosen)):
            return ""
        device = f"device {best.shared.device.index} of " if best.shared else ""
        return f"avoided {device}node {best.node.id} ({', '.join(costs)})"

    def _place(
        self, candidate: NodeCandidate, search: _Search, choice: str, avoided: str
    ) -> RankPlacement:
        request, node = search.request, candidate.node
        devices = _devices_of(candidate, request)
        costs = self._scorer.costs(candidate, request)
        costs["data locality"] = -search.locality.get(node.id, 0)
        costs["failure risk"] = search.risk_cost * node.hardware.reliability.risk
        costs |= _signal_costs(candidate, request)
        scores = ", ".join(f"{name} {cost:.2f}" for name, cost in costs.items() if round(cost, 2))
        parts = [choice + (f" (cost: {scores})" if scores else ""), avoided]
        if (signals := node.hardware.signals) is not None:
            usual = _devices_of(candidate, request, signals=False)
            if names := sorted(signals.costs(usual).keys() - signals.costs(devices).keys()):
                parts.append(f"avoided devices with {' and '.join(names)}")
        if devices:
            parts[:0] = (_describe(candidate, request, devices), describe_devices(devices))
        indices = tuple(device.index for device in devices)
        reason = "; ".join(part for part in parts if part)
        return RankPlacement(node.id, indices, candidate.share or WHOLE, reason)

    # --- gangs -----------------------------------------------------------------------------------

    def _find_gang(self, search: _Search) -> tuple[RankPlacement, ...]:
        """Place a gang in the fullest domain of the smallest level that has enough free nodes."""
        request = search.request
        candidates = self._gang_candidates(search)
        # Within a level, a sensitive gang first tries the most reliable nodes alone.
        risks = sorted({candidate.node.hardware.reliability.risk for candidate in candidates})
        limits = risks if search.risk_cost >= 1 else risks[-1:]
        for level, limit in product(levels_to_try(request), limits):
            groups: dict[tuple[Domain, str], dict[str, NodeCandidate]] = {}
            for key, candidate in self._by_domain(candidates, request, level):
                if candidate.node.hardware.reliability.risk <= limit:
                    groups.setdefault(key, {})[candidate.node.id] = candidate
            enough = [(len(g), key) for key, g in groups.items() if len(g) >= request.nodes]
            if not enough:
                continue
            size, key = min(enough)
            chosen = self._closest(list(groups[key].values()), search)
            where = format_domain(level, key[0])
            choice = f"{where} is the smallest domain that fits" if where else f"{size} nodes fit"
            if request.preferred_topology and level != levels_to_try(request)[0]:
                choice += f"; no {request.preferred_topology} had {request.nodes} free nodes"
            # All ranks connect to rank 0, so it gets a loopback address only if there is no other.
            chosen.sort(key=lambda candidate: is_loopback(candidate.node.hardware.address))
            avoided = self._avoided(groups[key].values(), chosen, search)
            return tuple(self._place(candidate, search, choice, avoided) for candidate in chosen)
        return ()

    def _gang_candidates(self, search: _Search) -> list[NodeCandidate]:
        if self._located or search.only is not None:
            return list(self._all(search))
        candidates = list(self._on_nodes(islice(search.locality, _MAX_LOCAL_NODES), search))
        for bucket in self._index.buckets(search.request, search.tenants):
            entries, start = search.large_enough(bucket)
            found = (
                _candidate_in(bucket, entries[i].node, search) for i in range(start, len(entries))
            )
            candidates += islice(filter(None, found), search.request.nodes)
        return candidates

    def _closest(self, candidates: list[NodeCandidate], search: _Search) -> list[NodeCandidate]:
        """Choose the nodes of a gang within one domain: from few racks, and then by score."""
        racks: dict[str, list[NodeCandidate]] = {}
        for candidate in candidates:
            racks.setdefault(candidate.node.hardware.location.rack, []).append(candidate)
        chosen: list[NodeCandidate] = []
        while missing := search.request.nodes - len(chosen):
            # The smallest rack that takes all remaining ranks, or else the largest rack.
            rack = min(racks, key=lambda r: (len(racks[r]) < missing, abs(len(racks[r]) - missing)))
            chosen += sorted(racks.pop(rack), key=lambda c: self._rank(c, search))[:missing]
        return chosen

    @staticmethod
    def _by_domain(
        candidates: Iterable[NodeCandidate], request: ResourceRequest, level: str
    ) -> Iterator[tuple[tuple[Domain, str], NodeCandidate]]:
        """Pair each candidate with its group. A gang needs one domain and one device model."""
        has_model = request.devices and request.nodes > 1
        for candidate in candidates:
            domain = domain_of(candidate.node.hardware.location, request, level)
            if domain is not None:
                yield (domain, candidate.kind.model if has_model else ""), candidate


def describe_saturation(nodes: Mapping[str, Iterable[str]]) -> str:
    """Return a text such as `saturated node n1 (memory bandwidth)`."""
    readings = ", ".join(sorted({name for names in nodes.values() for name in names}))
    which = f"saturated node {min(nodes)}" if len(nodes) == 1 else f"{len(nodes)} saturated nodes"
    return f"{which} ({readings})"


def _is_located(node: NodeResources | None) -> bool:
    return node is not None and node.hardware.location != _NOWHERE


def _has_space(node: NodeResources, search: _Search) -> bool:
    request = search.request
    return (
        request.cpu <= node.cpu
        and request.memory <= node.memory
        and request.disk <= node.disk
        and node.slots > 0
        and node.id not in search.excluded
        and request.allows_node(node.id)
        and search.limit_ranks(node, 1) > 0
    )


def _candidate_in(bucket: Bucket, node: NodeResources, search: _Search) -> NodeCandidate | None:
    """Return the candidate for which a node is in a bucket, or None if it does not fit."""
    if not _has_space(node, search):
        return None
    if node.hardware.unified and not node.max_ranks(search.request, bucket.kind, search.tenants):
        return None
    share = share_on(search.request, bucket.kind) or 0
    if bucket.step < 0:
        return NodeCandidate(node, bucket.kind, share)
    shared: Sequence[SharedDevice] = node.devices[bucket.kind].shared
    if (signals := node.hardware.signals) is not None:
        shared = sorted(shared, key=lambda each: not signals.unaffected((each.device,)))
    for device in shared:
        is_match = device.free // SHARE_STEP == bucket.step and device.free >= share
        if is_match and any(tenant in search.tenants for tenant in device.tenants):
            return NodeCandidate(node, bucket.kind, share, device)
    return None


def _candidates_on(node: NodeResources, search: _Search) -> Iterator[NodeCandidate]:
    """Yield every way in which one rank fits on a node, partly used devices first."""
    request = search.request
    for kind, free in node.devices.items() if _has_space(node, search) else ():
        if not node.max_ranks(request, kind, search.tenants):
            continue
        share = share_on(request, kind) or 0
        for device in free.shared:
            if device.free >= share and any(t in search.tenants for t in device.tenants):
                yield NodeCandidate(node, kind, share, device)
        if len(free.whole) >= request.devices:
            yield NodeCandidate(node, kind, share)


def _signal_costs(candidate: NodeCandidate, request: ResourceRequest) -> dict[str, float]:
    signals = candidate.node.hardware.signals
    return {} if signals is None else signals.costs(_devices_of(candidate, request))


def _devices_of(
    candidate: NodeCandidate, request: ResourceRequest, *, signals: bool = True
) -> Sequence[Device]:
    if candidate.shared is not None:
        return (candidate.shared.device,)
    free = candidate.node.devices[candidate.kind].whole
    if (doubtful := candidate.node.hardware.reliability.doubtful) and not needs_link(request):
        trusted = tuple(device for device in free if device.index not in doubtful)
        free = trusted if len(trusted) >= request.devices else free
    if signals and candidate.node.hardware.signals is not None:
        calm = tuple(candidate.node.hardware.signals.unaffected(free))
        count = request.devices
        if len(calm) >= count and reach_of(calm).distance(count) <= reach_of(free).distance(count):
            free = calm
    return sorted(closest_devices(free, request.devices), key=lambda device: device.index)


def _describe(candidate: NodeCandidate, request: ResourceRequest, devices: Sequence[Device]) -> str:
    indices = ", ".join(str(device.index) for device in devices)
    text = f"device{'s' * (len(devices) > 1)} {indices} ({candidate.kind.model})"
    if not request.sharing:
        return text
    if candidate.kind.partition:
        return f"{text}, a hardware partition of {candidate.kind.partition / WHOLE:g} devices"
    free = candidate.shared.free if candidate.shared is not None else WHOLE
    return f"{candidate.share / WHOLE:g} of {text}, which had {free / WHOLE:g} free"


def _count_gangs(slots: Sequence[int], request: ResourceRequest, limit: int) -> int:
    """Return how many runs fit on nodes that have space for `slots` ranks each.

    A gang cannot have two ranks on one node. So k gangs fit if the nodes have space for all their
    ranks when no node counts for more than k.
    """
    units = limit
    while (possible := sum(min(units, count) for count in slots) // request.nodes) < units:
        units = possible
    return units
