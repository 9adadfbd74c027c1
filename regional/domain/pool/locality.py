"""What the nodes have cached, so that placement and routing can prefer them."""

from collections import OrderedDict
from collections.abc import Mapping, Sequence

from intertie.model.partners import OWN_FEDERATION
from intertie.rules.residency.cache_keys import CacheDirectory, cache_keys, keys_of, largest
from regional.domain.runs.run import RegionRank

FULL_PREFERENCE_BYTES = 1 << 30
"""A node with less than this of a run's data gets a proportionally smaller preference."""
_MAX_TASKS = 1_000


class Locality:
    """The cache summaries of the nodes. They are not stored, because nodes report them again."""

    def __init__(self) -> None:
        self._cached = CacheDirectory()
        self._site: Mapping[str, int] = {}
        self._summaries: dict[str, Mapping[str, int]] = {}
        self._avoided: OrderedDict[str, tuple[str, ...]] = OrderedDict()
        self._prepared: OrderedDict[str, tuple[str, ...]] = OrderedDict()

    def update(self, node_id: str, cached: Mapping[str, int]) -> None:
        """Replace the summary of a node."""
        if self._cached.update(node_id, cached):
            self._summaries.clear()

    def update_site(self, cached: Mapping[str, int]) -> None:
        """Replace the summary of the site cache, which helps all nodes alike."""
        self._site = cached
        self._summaries.clear()

    def summary(self, federation: str = OWN_FEDERATION) -> Mapping[str, int]:
        """Return the bytes of a federation's largest keys that any node or the site cache has."""
        if federation not in self._summaries:
            sizes = {key: max(nodes.values()) for key, nodes in self._cached.by_key.items()}
            self._summaries[federation] = largest(keys_of({**self._site, **sizes}, federation))
        return self._summaries[federation]

    def preferences(self, run: RegionRank | None) -> tuple[Mapping[str, float], Sequence[str]]:
        """Return the part of a run's cacheable bytes on each node (0 to 1), and nodes to avoid."""
        if run is None:
            return {}, ()
        scores = self._scores(run) if self._cached.by_key else {}
        if prepared := self._prepared.get(run.task):  # Only they have its snapshot.
            scores = {node: score / 2 for node, score in scores.items()} | dict.fromkeys(
                prepared, 1.0
            )
        return scores, self._avoided.get(run.task, ())

    def _scores(self, run: RegionRank) -> Mapping[str, float]:
        held: dict[str, int] = {}
        total = 0
        for key in cache_keys(run.spec, run.project, principal=run.request.cache_owner).values():
            nodes = self._cached.by_key.get(key, {})
            total += max(nodes.values(), default=0)
            for node_id, size in nodes.items():
                held[node_id] = held.get(node_id, 0) + size
        return {node: size / max(total, FULL_PREFERENCE_BYTES) for node, size in held.items()}

    def prefer(self, task: str, nodes: tuple[str, ...]) -> None:
        """Prefer the nodes on which a task is prepared, or has taken its last snapshot."""
        self._prepared.pop(task, None)
        self._prepared[task] = nodes
        if len(self._prepared) > _MAX_TASKS:
            self._prepared.popitem(last=False)

    def avoid(self, run: RegionRank) -> None:
        """Prefer other nodes for a task that failed on a node. The latest node is kept last."""
        earlier = self._avoided.pop(run.task, ())
        self._avoided[run.task] = (*(node for node in earlier if node != run.node), run.node)
        if len(self._avoided) > _MAX_TASKS:
            self._avoided.popitem(last=False)
