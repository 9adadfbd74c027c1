"""What residency is asked for a task: its bounds, and the data that must come to it.

The little of a spec that a verdict depends on, so that tasks that ask alike share one verdict.
"""

from collections.abc import Mapping, Sequence
from functools import lru_cache

from intertie.model.inputs import FEDERATION, digest_of
from intertie.model.spec import DataItem, Residency, TaskSpec, TransferBasis
from intertie.values import Value

_NO_BASIS = TransferBasis()


class Source(Value, frozen=True):
    """An input that is somewhere already: where it may be brought from, its class of data, and
    where copies are that stay where they are.
    """

    name: str
    places: tuple[str, ...]
    data_class: str
    copies: tuple[str, ...] = ()


class Want(Value, frozen=True):
    """See the module's text. `basis` is what the submitter claims for all transfers."""

    within: tuple[str, ...] = ()
    not_within: tuple[str, ...] = ()
    data_class: str = ""
    basis: TransferBasis = _NO_BASIS
    sources: tuple[Source, ...] = ()
    allow_relay: bool = False

    @property
    def is_restricted(self) -> bool:
        """Whether anything is asked for: bytes of other tasks may go anywhere."""
        classed = any(source.data_class for source in self.sources)
        return bool(self.within or self.not_within or self.data_class or classed)


ANYWHERE = Want()


def want_of(spec: TaskSpec, regions: Mapping[str, str] | None = None) -> Want:
    """What a spec asks. `regions` are the paths of regions by id, for copies that name a region."""
    if not (spec.data or spec.model_weights):  # most tasks: asked for each, many thousand a second
        return _want(spec.residency, ())
    return want(spec.residency, (*spec.data, *spec.model_weights), regions)


def want(
    residency: Residency, items: Sequence[DataItem] = (), regions: Mapping[str, str] | None = None
) -> Want:
    """The same from the parts of a spec. A region that is not known stays as it is written: an
    unknown place, from which nothing that has a class may come. So does the federation itself
    while it has declared no place; a blob comes from there, wherever else copies are.
    """
    if not items:
        return _want(residency, ())
    known = regions or {}
    sources = tuple(
        _source(item, data_class, known)
        for item in items
        if (item.at or digest_of(item)) and (data_class := item.data_class or residency.data_class)
    )
    return _want(residency, sources)


def _source(item: DataItem, data_class: str, known: Mapping[str, str]) -> Source:
    copies = tuple(known.get(place, place) for place in item.at)
    if not digest_of(item):
        return Source(item.name, copies, data_class)
    return Source(item.name, (known.get(FEDERATION, FEDERATION),), data_class, copies)


@lru_cache(maxsize=10_000)
def _want(residency: Residency, sources: tuple[Source, ...]) -> Want:
    return Want(
        residency.within,
        residency.not_within,
        residency.data_class,
        residency.transfer_basis,
        sources,
        residency.allow_relay,
    )
