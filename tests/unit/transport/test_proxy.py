"""Which connections go through an HTTP proxy."""

import pytest

from intertie.errors import IntertieError
from intertie.transport.proxy import proxy_for

DIRECT = "127.0.0.2:1 [::1]:1 LOCALHOST:1 dns:///localhost:1 a.corp:1 10.1.2.3:1 one:7 ipv4:a,b"
PROXIED = "example.org:1 notcorp:1 11.1.2.3:1 one:8 localhost.example.org:1 [2001:db8::1]:1"


@pytest.mark.parametrize("variable", ["grpc_proxy", "https_proxy", "HTTPS_PROXY", "http_proxy"])
def test_loopback_and_listed_hosts_go_direct(
    variable: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    environment = {variable: "me:pw@proxy", "NO_PROXY": ".corp, 10.0.0.0/8,one:7"}
    monkeypatch.setattr("os.environ", environment)
    assert not [target for target in DIRECT.split() if proxy_for(target)]
    for target in PROXIED.split():
        proxy = proxy_for(target)
        assert proxy is not None, target
        assert proxy.url == "http://me:pw@proxy:80"


@pytest.mark.parametrize("url", ["socks5://proxy:1080", "http://proxy:port", "http://["])
def test_an_unusable_proxy_is_an_error_only_where_it_applies(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.environ", {"https_proxy": url})
    assert proxy_for("127.0.0.1:1") is None
    with pytest.raises(IntertieError, match="https_proxy"):
        proxy_for("example.org:1")
