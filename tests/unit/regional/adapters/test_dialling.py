"""When a region dials its federation again."""

import random
from collections import Counter

from regional.adapters.federation_link import MOST_BACKOFF_S, jittered_s


def test_regions_that_lost_the_federation_together_do_not_come_back_together() -> None:
    pauses_s = [jittered_s(MOST_BACKOFF_S, random.Random(region)) for region in range(100)]
    in_50_ms = Counter(pause_s // 0.05 for pause_s in pauses_s)
    assert max(in_50_ms.values()) <= 20
