"""The operator's public certificate, and the trust store for gateways that have none."""

import asyncio
import ssl
from contextlib import suppress
from pathlib import Path

import certifi
import pytest

from intertie.base.clock import SystemClock
from intertie.errors import IntertieError
from intertie.identity.authority import create_regional, region_trust_pem
from intertie.identity.ca_files import write_authority
from intertie.identity.load import load
from intertie.model.services import ServiceRegion
from intertie.sdk.ca_bundle import write_ca_bundle
from regional.adapters.serving.certificate import PublicCertificate, single_host_pem
from serverlib.setup.region_setup import issue_identities
from tests.support import serving
from tests.support.pki import federation_pki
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

    region = federation_pki(tmp_path / "pki").root.trust_pem.decode()
    company = PublicCa().root
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    usual = roots(None) | roots(certifi.where())
    (tmp_path / "company.pem").write_text(company)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "company.pem"))

    site = ServiceRegion(region="eu", url=f"https://{HOST}/", trust_pem=region)
    bundle = write_ca_bundle(tmp_path / "ca", site, "f.example")

    assert roots(bundle) >= usual | {ssl.PEM_cert_to_DER_cert(company)}


def _accepts(client: ssl.SSLContext, server_pem: Path, host: str) -> bool:
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(server_pem)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    caller = client.wrap_bio(down, up, server_hostname=host)
    for end in (caller, server.wrap_bio(up, down, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    try:
        caller.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return True


@pytest.mark.parametrize("own", [HOST, "192.0.2.1"])
def test_the_bundle_trusts_a_region_only_for_its_gateway(tmp_path: Path, own: str) -> None:
    pki = federation_pki(tmp_path / "pki", regions=["eu"])
    hosts = [HOST, "192.0.2.1", "bank.example", f"below.{HOST}", "192.0.2.2", "2001:db8::1"]
    ca = create_regional(pki.root, "eu", SystemClock().now(), hosts=hosts)
    write_authority(tmp_path / "eu", ca)
    issue_identities(tmp_path, ca, hosts)
    scheduler = load(tmp_path / "identity", pki.trust_domain)
    trust_pem = region_trust_pem(ca).decode()
    site = ServiceRegion(region="eu", url=f"https://{own}:7444/p/s/", trust_pem=trust_pem)
    client = ssl.create_default_context(
        cafile=write_ca_bundle(tmp_path / "ca", site, pki.trust_domain)
    )
    client.verify_flags |= ssl.VERIFY_X509_STRICT

    for host in hosts:
        pem = tmp_path / f"{host}.pem"
        pem.write_text(single_host_pem(scheduler, host, tmp_path / "eu", pki.trust_domain))
        assert _accepts(ssl.create_default_context(cadata=trust_pem), pem, host)
        assert _accepts(client, pem, host) == (host == own), host
