"""A restore names what the operator must repeat."""

import pytest

from serverlib.store.backup.losses import restore_warning


@pytest.mark.parametrize("service", ["regional", "lab"])
def test_a_restored_region_names_its_lost_reservations(service: str) -> None:
    assert any("intertie pool reservation list" in line for line in restore_warning(service))
