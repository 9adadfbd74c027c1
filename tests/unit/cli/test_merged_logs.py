"""The lines of a gang's log."""

from collections.abc import AsyncGenerator

import pytest

from intertie.cli.tasks.merged_logs import print_lines_of
from intertie.sdk.resources import LogChunk


async def test_an_unfinished_line_ends_with_its_run_or_with_an_error(
    capfd: pytest.CaptureFixture[str],
) -> None:
    async def chunks() -> AsyncGenerator[LogChunk, None]:
        yield LogChunk(1, "stdout", 0, b"step 7", rank=1)
        yield LogChunk(2, "stdout", 0, b"1 GPU\nstep 8", rank=1)
        raise TimeoutError

    with pytest.raises(TimeoutError):
        await print_lines_of(chunks(), with_rank=True)
    assert capfd.readouterr().out == "rank 1 | step 7\nrank 1 | 1 GPU\nrank 1 | step 8\n"
