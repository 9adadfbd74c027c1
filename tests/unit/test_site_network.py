"""The `[network]` table: its validation, the sources of a task, and the CAs of a server."""

import json
import os
from contextlib import closing
from pathlib import Path
from typing import Any

import jwt
import pytest

from federation.config import OidcSection
from federation.server.enrollment.oidc import IdTokenVerifier
from intertie.base import system_trust
from intertie.errors import IntertieError
from intertie.identity.authority import new_key
from intertie.model.site_network import sources_of
from intertie.model.spec import DataItem, PythonSpec, RunSpec
from serverlib.config import MirroredNetworkSection, NetworkSection, Settings, load
from serverlib.runtime.process.site_network import use_site_network
from tests.support.web_server import WebServer


class OnlyNetwork(Settings):
    network: MirroredNetworkSection


@pytest.mark.parametrize(
    "flag",
    [
        "network.proxy=socks5://me:s3cret@proxy:1080",
        "network.proxy=http://me:12/s3cret@proxy:3128",
        "network.no_proxy=['a, b']",
        "network.ca_file=/dev/null",
        "network.mirrors={pypi='https://me:s3cret@mirror'}",
        "network.mirrors={hub='https://me:s3cret@mirror'}",
        "network.mirrors={'docker.io'='mirror:5000'}",
    ],
)
def test_a_bad_setting_is_named_but_not_quoted(flag: str) -> None:
    with pytest.raises(IntertieError, match=flag.partition("=")[0]) as caught:
        load(OnlyNetwork, flags=[flag], environment={}).network.as_settings()
    assert "s3cret" not in str(caught.value)


@pytest.mark.parametrize(
    ("run", "uri", "sources"),
    [
        ({}, "volume:x", []),
        ({"image": "python", "python": PythonSpec()}, "hf://a/b", ["docker.io", "hub", "packages"]),
        ({"setup": "pip install x; sed -i s/a/b/ c"}, "s3://a/b", ["packages", "proxy"]),
        ({"setup": "pip install -i https://a.org x"}, "", ["proxy"]),
        ({"setup": "PIP_INDEX_URL=https://a.org pip install x"}, "", ["proxy"]),
        ({"setup": "pip install dist/*.whl"}, "", ["proxy"]),
        ({"secrets": ("HF_ENDPOINT",), "image": "a.org/b"}, "hf://a/b", ["a.org", "proxy"]),
    ],
)
def test_the_sources_of_a_task(run: dict[str, Any], uri: str, sources: list[str]) -> None:
    assert sources_of(RunSpec(**run), [DataItem(name="x", uri=uri)]) == sources


@pytest.mark.parametrize("is_installed", [True, False])
def test_an_oidc_provider_under_a_private_ca(
    is_installed: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "environ", {})
    key = new_key()
    with closing(WebServer(tmp_path)) as web:
        public = jwt.algorithms.ECAlgorithm.to_jwk(key.public_key(), as_dict=True)
        path = "/.well-known/openid-configuration"
        web.files[path] = json.dumps({"jwks_uri": web.url(path), "keys": [public]}).encode()
        if is_installed:
            monkeypatch.setattr(system_trust, "SYSTEM_BUNDLES", (str(web.certificate),))
        else:
            use_site_network(NetworkSection(ca_file=web.certificate).as_settings(), tmp_path)
        token = jwt.encode({"iss": web.url("")}, jwt.Key.load(key, "ES256"))
        # The claims are checked only after the signature.
        with pytest.raises(IntertieError, match='missing the "sub" claim'):
            IdTokenVerifier(OidcSection.model_construct(issuer=web.url(""))).verify(token, "", 1e9)
