"""The operator's public certificate, and the trust store for gateways that have none."""

import asyncio
import ssl
from pathlib import Path

import certifi
import pytest

from intertie.base.clock import SystemClock
from intertie.errors import IntertieError
from intertie.sdk.ca_bundle import write_ca_bundle
from regional.adapters.serving.certificate import PublicCertificate
from tests.support import serving
from tests.support.public_ca import PublicCa

HOST = "gw.example.org"


def test_a_bad_renewal_keeps_the_previous_certificate_and_is_reported(tmp_path: Path) -> None:
    ca = PublicCa()
    files = (tmp_path / "chain.pem", tmp_path / "key.pem")

    def write(*texts: str) -> str:
        for file, text in zip(files, texts, strict=True):
            file.write_text(text)
        return "".join(texts)

    def start() -> PublicCertificate:
        return PublicCertificate(*files, HOST, tmp_path, SystemClock())

    with pytest.raises(IntertieError, match=r"gateway\.cert_file: .*No such file"):
        start()
    old_chain, old_key = ca.issue(HOST)
    first = write(old_chain, old_key)
    certificate = start()
    chain, key = ca.issue("*.example.org")
    for problem, texts in [
        ("incomplete", ("", key)),
        ("incomplete", (chain[:-200], key)),
        ("incomplete", (chain, key[:-3])),
        ("intermediate", (chain.removesuffix(ca.intermediate), key)),
        ("does not match", (chain, old_key)),
        ("expired", ca.issue(HOST, (-2, -1))),
        ("not valid before", ca.issue(HOST, (1, 2))),
        (f"does not name {HOST}", ca.issue("example.org")),
    ]:
        write(*texts)
        for process in (certificate, start()):
            assert process.refresh() == first
            assert not process.condition("").passed
            assert problem in process.condition("").have
    assert write(chain, key) == certificate.refresh()
    assert certificate.condition("").passed
    assert write(*ca.issue(HOST, (-88, 2))) == certificate.refresh()
    assert not certificate.condition("").passed


@pytest.mark.parametrize("host", [HOST, pytest.param("127.0.0.1", marks=pytest.mark.heavy)])
async def test_callers_get_the_public_certificate_and_peers_do_not(
    tmp_path: Path, host: str
) -> None:
    async with serving.campus(tmp_path) as campus:
        ca, edge, near = PublicCa(), campus.edge, campus.near
        near.public_pem = "".join(ca.issue(host))
        await near.load(edge, sources=("edge",))
        await edge.load(near, peers=("near",))
        await near.add_replica()

        ip, port = near.address.split(":")
        _, writer = await asyncio.open_connection(ip, port, ssl=ca.tls(), server_hostname=host)
        writer.close()
        writer.transport.abort()
        await edge.wait_for("queue1", "queue", status="UP")
        assert (await edge.client().get("/")).headers["intertie-region"] == "near"


def test_the_bundle_adds_to_the_roots_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def roots(file: Path | str | None) -> set[bytes]:
        return set(ssl.create_default_context(cafile=file).get_ca_certs(binary_form=True))

    region, company = PublicCa().root, PublicCa().root
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    usual = roots(None) | roots(certifi.where())
    (tmp_path / "company.pem").write_text(company)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "company.pem"))

    bundle = write_ca_bundle(tmp_path / "ca", region)

    assert roots(bundle) >= usual | set(map(ssl.PEM_cert_to_DER_cert, (region, company)))
