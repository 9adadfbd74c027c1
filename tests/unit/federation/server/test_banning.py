"""What regions are told of bans, and when."""

from types import SimpleNamespace
from typing import Any

from federation.server.region.bans import BanPublisher
from federation.server.region.validation import BANS
from intertie.model.federation_session import BanList
from intertie.pki.bans import ETCD, Bans


class Link:
    """A region that understands bans."""

    hello = SimpleNamespace(region="eu", features=(BANS,))

    def __init__(self) -> None:
        self.sent: list[Any] = []

    def send(self, message: Any) -> None:
        self.sent.append(message)


def test_nothing_is_said_of_bans_before_the_list_was_read() -> None:
    bans, link = Bans(), Link()
    links: Any = [link]
    news = BanPublisher(bans, links, "intertie.example", is_loaded=lambda: bans.has_source(ETCD))
    news.send(link)  # type: ignore[arg-type]  # what it needs of a link
    assert not link.sent
    bans.replace(["0ab"], [], source=ETCD)
    assert link.sent == [BanList(ids=(), serials=("ab",))]
