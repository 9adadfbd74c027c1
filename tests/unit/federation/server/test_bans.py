"""Sending the ban list to regions."""

from types import SimpleNamespace
from typing import Any

from federation.server.region.bans import BanPublisher
from serverlib.identity.bans import ETCD, Bans
from serverlib.model.federation_session import BanList


class FakeSession:
    """A fake session of a region that supports bans."""

    hello = SimpleNamespace(region="eu", gateway="")

    def __init__(self) -> None:
        self.sent: list[Any] = []

    def send(self, message: Any) -> None:
        self.sent.append(message)


def test_ban_list_is_not_sent_before_it_is_loaded() -> None:
    bans, session = Bans(), FakeSession()
    sessions: Any = [session]
    publisher = BanPublisher(
        bans, sessions, "intertie.example", is_loaded=lambda: bans.has_source(ETCD)
    )
    publisher.send(session)  # type: ignore[arg-type]  # a fake
    assert not session.sent
    bans.replace(["0ab"], [], source=ETCD)
    assert session.sent == [BanList(ids=(), serials=("ab",))]


def test_a_region_without_a_gateway_gets_only_the_bans_of_its_members() -> None:
    bans, session = Bans(), FakeSession()
    sessions: Any = [session]
    BanPublisher(bans, sessions, "intertie.example", is_loaded=lambda: True)
    node = "spiffe://eu.intertie.example/node/n1"
    bans.replace([], [node, "spiffe://intertie.example/project/demo/ann"], source=ETCD)
    assert session.sent == [BanList(ids=(node,), serials=())]
