"""An array's outputs are read as one thing, at a gateway and through the federation."""

from collections import Counter
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import pytest

from intertie.errors import IntertieError, Reason
from intertie.model.task import Task
from intertie.transport.gateways import Gateways
from tests.support.cluster import User

SMALL = """cd "$INTERTIE_OUTPUT_DIR"; i=$INTERTIE_ARRAY_INDEX
echo "{\\"loss\\": $i}" > metrics.json; mkdir d; echo "file $i" > d/file"""
MIXED = """cd "$INTERTIE_OUTPUT_DIR"
case $INTERTIE_ARRAY_INDEX in
    0) echo one > a; ln a hard; ln -s a soft; mkdir empty; : > nothing ;;
    1) ;;
    2) seq 200000 > medium; echo small > small ;;
    3) seq 1500000 > large ;;
    4) for i in $(seq 300); do echo $i > f$i; done ;;
esac"""


@pytest.fixture(params=["gateway", "relay"])
def calls(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count the reads by method, and send them on one route."""
    counts = Counter[str]()

    def read(
        self: Gateways, target: Any, method: str, message: Any, *, is_confidential: bool
    ) -> AsyncGenerator[Any, None]:
        counts[method] += 1
        if request.param == "gateway":
            return self._read_direct(target, method, message)
        return self._read_relayed(target, method, message, is_confidential)

    monkeypatch.setattr(Gateways, "read", read)
    return counts


async def finished_array(user: User, script: str, size: int) -> Task:
    array = await user.wait(await user.submit(script, array=size))
    assert array.members is not None
    assert array.members.succeeded == size
    return array


def numbers(last: int) -> str:
    return "".join(f"{number}\n" for number in range(1, last + 1))


async def test_small_results_take_one_call(user: User, calls: Counter[str], tmp_path: Path) -> None:
    array = await finished_array(user, SMALL, 12)
    members = await user.client.sweep_members(array)
    assert [member.metrics for member in members] == [{"loss": index} for index in range(12)]
    assert calls == {"ReadMemberOutputs": 1}
    assert all(member.task.spec == array.spec for member in members)

    calls.clear()
    await user.client.download_outputs(str(array.name), tmp_path)
    assert calls == {"ReadMemberOutputs": 2}, "the listings, and then the files"
    for index in range(12):
        assert (tmp_path / f"{index}/d/file").read_text() == f"file {index}\n"

    (tmp_path / "0/d/file").unlink()
    (tmp_path / "11/d/file").write_text("mine")
    with pytest.raises(IntertieError) as conflict:
        await user.client.download_outputs(str(array.name), tmp_path)
    assert conflict.value.reason is Reason.ALREADY_EXISTS
    assert not (tmp_path / "0/d/file").exists(), "a conflict in any member comes before all writes"


@pytest.mark.usefixtures("calls")
async def test_members_of_any_size_and_kind_arrive_whole(user: User, tmp_path: Path) -> None:
    array = await finished_array(user, MIXED, 5)
    await user.client.download_outputs(str(array.name), tmp_path)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["0", "2", "3", "4"]
    assert (tmp_path / "0/hard").samefile(tmp_path / "0/a")
    assert (tmp_path / "0/soft").readlink() == Path("a")
    assert (tmp_path / "0/soft").read_text() == "one\n"
    assert (tmp_path / "0/empty").is_dir()
    assert (tmp_path / "0/nothing").read_text() == ""
    assert (tmp_path / "2/small").read_text() == "small\n"
    assert (tmp_path / "2/medium").read_text() == numbers(200_000)
    assert (tmp_path / "3/large").read_text() == numbers(1_500_000)
    assert "".join((tmp_path / f"4/f{i}").read_text() for i in range(1, 301)) == numbers(300)
