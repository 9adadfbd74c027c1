"""The product runs on portable builds of Python: conda-forge's and python-build-standalone.

They are compiled against glibc 2.17 and old kernel headers, and bring their own OpenSSL.
"""

import os
import re
import ssl
from pathlib import Path

import certifi
import pytest

from edge_agent.sandbox.host import program_directories
from edge_agent.supervisor.machine import linux
from intertie.base import system_trust
from tests.support.pki import federation_pki
from tests.support.sources import product_modules
from tools.environment import ROOT

MAY_BE_MISSING = {
    "fcntl": r"F_\w+_SEALS | F_SEAL_\w+ | F_OFD_\w+ | FICLONE\w*",
    "mmap": r"MADV_FREE",
    "os": r"""
        memfd_create | MFD_\w+ | pidfd_\w+ | P_PIDFD | PIDFD_\w+ | copy_file_range | RWF_\w+
        | getrandom | GRND_\w+ | CLONE_NEW(CGROUP|TIME) | POSIX_SPAWN_CLOSEFROM
    """,
    "select": r"EPOLLEXCLUSIVE",
    "signal": r"pidfd_send_signal",
    "socket": r"""
        TCP_NOTSENT_LOWAT | IPPROTO_MPTCP | IPV6_(DONTFRAG|\w*PATHMTU) | SO_INCOMING_\w+
        | AF_(BLUETOOTH|QIPCRTR|VSOCK) | SOL_RDS
    """,
}
"""Names that conda-forge's 3.11 or 3.14 lacks, and others that are newer than glibc 2.17."""


def unportable_names(source: str) -> list[str]:
    modules = "|".join(MAY_BE_MISSING)
    used = re.findall(rf"\b({modules})\.(\w+)", source)
    for module, names in re.findall(rf"from ({modules}) import (\([^)]*|.*)", source):
        used += [(module, name) for name in re.findall(r"\w+", names)]
    return [name for module, name in used if re.fullmatch(MAY_BE_MISSING[module], name, re.VERBOSE)]


def test_the_search_finds_attributes_and_imports() -> None:
    source = "from fcntl import (\n  flock,\n  F_ADD_SEALS,\n)\nos.close(os.pidfd_open(1))"
    assert unportable_names(source) == ["pidfd_open", "F_ADD_SEALS"]


def test_no_module_uses_a_name_that_a_build_may_lack() -> None:
    others = (*ROOT.glob("examples/**/*.py"), *ROOT.glob("bench/**/*.py"))
    paths = [*product_modules().values(), *others]
    found = {path: names for path in paths if (names := unportable_names(path.read_text()))}
    assert not found, f"call the C library instead, as {linux.__name__} does"


def test_a_sealed_memory_file_is_readable_and_cannot_change() -> None:
    with os.fdopen(linux.memory_file("text", sealed=True), "r+b", buffering=0) as file:
        with pytest.raises(PermissionError):
            file.write(b"x")
        for size in (0, 9):
            with pytest.raises(PermissionError):
                file.truncate(size)
        assert file.read() == b"text"
        assert not os.get_inheritable(file.fileno())


def test_a_sandbox_gets_the_time_zones_of_its_python(tmp_path: Path) -> None:
    for name in ("bin/python3", "lib/python3.14/os.py"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).touch()
    assert f"{tmp_path}/share/zoneinfo" in program_directories([f"{tmp_path}/bin"])


def test_the_hosts_cas_are_trusted_wherever_openssl_looks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bundle = federation_pki(tmp_path, regions=[]).directory("project/demo/ann") / "trust.pem"
    monkeypatch.setattr(system_trust, "SYSTEM_BUNDLES", ("/missing", str(bundle)))
    ca = ssl.PEM_cert_to_DER_cert(bundle.read_text())

    def trusts(ca_file: str = "") -> bool:
        return ca in system_trust.system_tls_context(ca_file).get_ca_certs(binary_form=True)

    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    assert trusts()
    assert not trusts(certifi.where())
    monkeypatch.setenv("SSL_CERT_FILE", certifi.where())
    assert not trusts()
