"""A pretended cgroup file system: directories on disk that behave as the kernel's do."""

import pytest

from tests.support.fake_cgroup import FakeCgroupV2


@pytest.fixture
def fake_v2() -> type[FakeCgroupV2]:
    return FakeCgroupV2
