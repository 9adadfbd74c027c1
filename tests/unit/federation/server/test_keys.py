"""Creation of the keys that replicas share."""

from pathlib import Path

from federation.adapters.keys import load_keys
from intertie.identity.files import make_private_directory, write_private
from tests.support.clock import SeededIds


class RacingIds(SeededIds):
    """Simulates another replica that writes each key just before this one does."""

    directory: Path
    made = 0

    def token_hex(self, nbytes: int) -> str:
        name = ("witness", "grant", "token", "principal", "secret")[self.made]
        self.made += 1
        write_private(self.directory / f"{name}.key", f"{self.made:064x}\n".encode())
        return super().token_hex(nbytes)


def test_concurrent_replicas_use_the_same_keys(tmp_path: Path) -> None:
    make_private_directory(tmp_path)
    ids = RacingIds(1)
    ids.directory = tmp_path
    second = load_keys(tmp_path, "intertie.example", ids)
    first = load_keys(tmp_path, "intertie.example", SeededIds(2))
    assert ids.made == 5
    assert (second.tokens, second.principals) == (first.tokens, first.principals)
    assert second.tokens == (3).to_bytes(32)
    assert second.first == first.first
