"""A newcomer's first commands work in a desktop terminal: an ordinary user in a systemd scope."""

from collections.abc import Iterator

import pytest

from intertie.base.timeouts import SCALE_VARIABLE
from tests.support.guest.image import VENV
from tests.support.guest.machine import USER, Guest, running_guest

DEMO_TIMEOUT_S = 1_200
"""It is multiplied by the slowdown of the guest."""


class Terminal:
    """Runs each script in a new desktop scope, in a directory of the ordinary user."""

    def __init__(self, guest: Guest) -> None:
        self._guest = guest
        self.directory = guest.output("mktemp --directory --tmpdir=$HOME", user=USER)

    def run(self, script: str, timeout_s: float = 1_500) -> str:
        """Return the output of a script that must succeed, with its error output."""
        scale = f"{SCALE_VARIABLE}={self._guest.slowdown}"
        prelude = f"set -o pipefail; cd {self.directory}; export {scale}"
        # The file shows the progress of a long command to a developer in `shell`.
        logged = f"{prelude}\n({script}) 2>&1 | tee --append terminal.log"
        done = self._guest.run(logged, user=USER, desktop=True, timeout_s=timeout_s)
        print(done.stdout)
        return done.stdout


@pytest.fixture
def terminal(guest: Guest) -> Iterator[Terminal]:
    terminal = Terminal(guest)
    yield terminal
    # Pytest shows the logs if the test has failed.
    terminal.run("tail --lines=15 .dev/*/log.jsonl || true")
    terminal.run("if [ -e .dev/processes.json ]; then intertie dev down; fi")
    guest.run(f"rm -rf {terminal.directory}")


def test_dev_up_runs_a_task(terminal: Terminal) -> None:
    started = " ".join(terminal.run("intertie dev up --agents 1").split())
    assert "no sandbox" not in started
    assert "Limits are weak" in started
    assert "systemd-run --user --scope -p Delegate=yes" in started

    output = terminal.run("""
        export INTERTIE_CONFIG=$PWD/.dev/context.toml
        intertie submit --name hello --follow -- cat /proc/sys/kernel/hostname
    """)

    assert "intertie" in output.splitlines()


class TestWithNativeArithmetic:
    """Boots the same disk image in User-mode Linux, because the demo takes hours under QEMU."""

    @pytest.fixture(scope="class")
    @classmethod
    def guest(cls) -> Iterator[Guest]:
        yield from running_guest(user_mode=True)

    @pytest.mark.timeout(0)  # `Terminal.run` has the timeout, which depends on the guest.
    def test_the_demo_reaches_its_verified_invoice(self, guest: Guest, terminal: Terminal) -> None:
        output = terminal.run(
            f"{VENV}/bin/python -m examples.demo --state .dev", guest.slowdown * DEMO_TIMEOUT_S
        )

        text = " ".join(output.split())
        assert "without a sandbox" not in text
        assert "It resumed in" in text
        assert "The sum equals INV-000001" in text
        assert "INV-000001 matches the logs" in text
