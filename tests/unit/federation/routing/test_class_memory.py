"""Plans of large, distinct specs cannot fill the federation's memory."""

import tracemalloc

from federation.domain.routing.history import RunHistory
from federation.domain.routing.scheduling_class import SchedulingClasses
from intertie.model.spec import RunSpec, TaskSpec, Variant, When
from tests.support.routers import UNRESTRICTED

COMMAND_CHARS = 1 << 20
SPECS = 150


def test_classes_do_not_keep_every_spec_that_they_have_seen() -> None:
    classes = SchedulingClasses(RunHistory(), UNRESTRICTED)
    tracemalloc.start()
    try:
        for number in range(SPECS):
            variant = Variant(when=When(), command=(f"{number:x<{COMMAND_CHARS}}",))
            classes.of(TaskSpec(run=RunSpec(variants=(variant,))))
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept_bytes < SPECS * COMMAND_CHARS / 2
