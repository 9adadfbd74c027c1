"""Collect the files of a support bundle on the machine of a service."""

import ast
import builtins
import io
import json
import os
import platform
import shutil
import subprocess
import tarfile
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from importlib import metadata, util
from pathlib import Path
from typing import Any

import httpx
from cryptography import x509
from prometheus_client.parser import text_string_to_metric_families

from intertie.base import lookup
from intertie.base.programs import find_program
from intertie.errors import IntertieError, invalid
from intertie.identity.files import read_public, write_private
from intertie.identity.sudo import ServerUser, call_as_owner
from intertie.model.condition import ServiceStatus
from serverlib.support.allowed import OMITTED, SourceVocabulary, filter_settings, is_identifier

MAX_LOG_BYTES = 32 << 20
"""How much of the end of each log is read."""
MAX_JOURNAL_LINES = 50_000
_PACKAGES = ("intertie", "serverlib", "federation", "regional", "edge_agent", "servercli")
_PROGRAMS = ("catatonit", "crun", "haproxy", "ip", "nft", "rclone", "skopeo", "slirp4netns")


class SupportBundle:
    """The files of a bundle, and notes on what could not be collected.

    Args:
        settings: The service's configuration, with dotted names.
        config: Its file.
    """

    def __init__(self, settings: Mapping[str, Any], config: Path) -> None:
        self.files: dict[str, str] = {}
        self.notes: list[str] = []
        self._settings = settings
        self._config = config
        self._state = Path(str(settings.get("state_dir", "")))
        self._vocabulary = _read_vocabulary()
        self._metrics_port = settings.get("metrics_port", 0)

    def add_host(self) -> None:
        """Add versions, free resources, the configuration and the dates of the certificates."""
        host: dict[str, object] = {
            "python": platform.python_version(),
            "platform": platform.platform(),
            "is_root": os.geteuid() == 0,
            "cpus": os.cpu_count(),
            "load": os.getloadavg(),
            "programs": {name: bool(find_program(name)) for name in _PROGRAMS},
            "packages": {each.name: each.version for each in metadata.distributions()},
        }
        if lookup.is_dir(self._state):
            host["state_disk_bytes"] = shutil.disk_usage(self._state)._asdict()
        self._add("host.json", host)
        self._add("config.json", filter_settings(self._settings))
        identity = Path(self._settings.get("identity_dir") or self._state / "identity")
        try:
            with ServerUser(self._config, identity) as user:
                pem = user.call(read_public, identity / "cert.pem")
            certs = x509.load_pem_x509_certificates(pem)
        except (IntertieError, ValueError) as exc:
            self._skip("the certificate", exc)
        else:
            self._add("certificates.json", [_describe_certificate(cert) for cert in certs])

    def add_log(self, path: Path | None, unit: str) -> None:
        """Add the service's log from a file, or else from the journal of a systemd unit."""
        try:
            lines = call_as_owner(path, _read_tail, path) if path else _read_journal(unit)
        except OSError as exc:
            if path:
                raise invalid("--log", f"cannot read {path}: {exc.strerror}.") from None
            lines = []
        if lines:
            self._add_records("service.log", lines)
        else:
            self.notes.append(f"no log was found for {path or unit}; pass --log FILE")
        supervisor = self._state / "supervisor" / "supervisor.log"
        if os.access(supervisor, os.R_OK):
            try:
                with ServerUser(self._config, self._state) as user:
                    self._add_records("supervisor.log", user.call(_read_tail, supervisor))
            except (IntertieError, OSError) as exc:
                self._skip("the supervisor's log", exc)

    def add_metrics(self) -> None:
        """Add the current metrics. Call it after `add_log`, which finds a port that changes."""
        if not self._metrics_port:
            self.notes.append("the metrics are missing: metrics_port is not set or in the log")
            return
        host = self._settings.get("metrics_host", "127.0.0.1")
        try:
            url = httpx.URL(scheme="http", host=host, port=self._metrics_port, path="/metrics")
            text = httpx.get(url, timeout=10, trust_env=False).raise_for_status().text
            families = list(text_string_to_metric_families(text))
        except (httpx.HTTPError, httpx.InvalidURL, ValueError) as exc:
            self._skip("the metrics", exc)
            return
        lines = []
        for sample in (sample for family in families for sample in family.samples):
            if sample.name.startswith(("intertie_", "process_")):
                labels = {k: v if is_identifier(v) else OMITTED for k, v in sample.labels.items()}
                lines.append(f"{sample.name} {json.dumps(labels)} {sample.value}\n")
        self.files["metrics.txt"] = "".join(lines)

    def add_status(self, status: ServiceStatus | IntertieError) -> None:
        """Add the result of `intertie status`, or note why there is none."""
        if isinstance(status, IntertieError):
            self.notes.append(f"`intertie status` failed with {status.reason.name}")
            return
        conditions = [
            {
                "subject": each.subject,
                "name": each.name,
                "passed": each.passed,
                "actual": " ".join(map(self._filter_word, each.have.split())),
            }
            for each in status.conditions
        ]
        self._add("status.json", {"version": status.software, "conditions": conditions})

    def write(self, path: Path, now_s: int) -> None:
        """Write the files as a gzipped tar archive with mode 0600."""
        buffer = io.BytesIO()
        notes = "".join(f"{note}\n" for note in self.notes)
        with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
            for name, text in (self.files | {"notes.txt": notes}).items():
                data, entry = text.encode(), tarfile.TarInfo(f"intertie-support/{name}")
                entry.size = len(data)
                entry.mtime = now_s
                archive.addfile(entry, io.BytesIO(data))
        try:
            write_private(path, buffer.getvalue())
        except OSError as exc:
            raise invalid("--out", f"cannot write {path}: {exc.strerror}.") from None

    def _add(self, name: str, value: object) -> None:
        self.files[name] = json.dumps(value, indent=2, default=str) + "\n"

    def _add_records(self, name: str, lines: Iterable[bytes]) -> None:
        records = []
        for line in lines:
            try:
                record = json.loads(line)
            except ValueError, RecursionError:
                record = None
            if not isinstance(record, dict):
                record = {"event": line.decode(errors="replace")}
            if isinstance(record.get("metrics_port"), int):
                self._metrics_port = record["metrics_port"]
            records.append(json.dumps(self._vocabulary.filter_record(record)) + "\n")
        self.files[name] = "".join(records)

    def _filter_word(self, word: str) -> str:
        kept = self._vocabulary.filter_text(word.strip(",;:()"))
        return "?" if kept.startswith("[omitted") else word

    def _skip(self, what: str, exc: Exception) -> None:
        self.notes.append(f"could not read {what}: {type(exc).__name__}")


def _describe_certificate(cert: x509.Certificate) -> dict[str, object]:
    alternatives = (
        extension.value
        for extension in cert.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
    )
    return {
        "names": [str(name.value) for names in alternatives for name in names],
        "serial": f"{cert.serial_number:x}",
        "not_before": cert.not_valid_before_utc,
        "not_after": cert.not_valid_after_utc,
    }


def _read_tail(path: Path) -> list[bytes]:
    with path.open("rb") as file:
        if file.seekable():
            file.seek(max(0, path.stat().st_size - MAX_LOG_BYTES))
        return file.read(MAX_LOG_BYTES).splitlines()


def _read_journal(unit: str) -> list[bytes]:
    scope = "--unit" if os.geteuid() == 0 else "--user-unit"
    command = ["journalctl", "--quiet", "--output=cat", f"--lines={MAX_JOURNAL_LINES}", scope, unit]
    return subprocess.run(command, capture_output=True, check=False).stdout.splitlines()


@cache
def _read_vocabulary() -> SourceVocabulary:
    constants, files = set(dir(builtins)), set[str]()
    for package in _PACKAGES:
        spec = util.find_spec(package)
        assert spec is not None, "the distribution of the servers is installed"
        root = Path(str(spec.origin)).parent
        for path in root.rglob("*.py"):
            files.add(str(path.relative_to(root.parent)))
            constants.update(_constants_in(ast.parse(path.read_bytes())))
    return SourceVocabulary(constants, files)


def _constants_in(tree: ast.AST) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value
            if len(node.value) < 40:  # The words of conditions, which are joined with figures.
                yield from node.value.split()
        elif isinstance(node, ast.keyword) and node.arg:
            yield node.arg
        elif isinstance(node, ast.ClassDef):
            yield node.name
