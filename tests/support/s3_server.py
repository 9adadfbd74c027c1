"""A real S3 server for heavy tests: SeaweedFS on loopback ports, with one bucket.

    with S3Server(tmp_path / "s3") as s3:
        s3.put("corpus/a.txt", b"text")
        spec = ...  # uri: s3.uri("corpus/"), run.env: s3.env

Nodes reach it only if their egress policy allows `s3.address`. Start it on the main thread, because
the kernel kills it when the thread that started it exits.
"""

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import Self

import httpx
from obstore.exceptions import BaseError
from obstore.store import S3Store

from devcluster.ports import free_ports
from tests.support.waiting import WAIT_TIMEOUT_S, eventually_sync

WEED = Path(__file__).parents[2] / ".tools" / "conda" / "bin" / "weed"
DOMAIN = "s3.example.test"
BUCKET, KEY_ID, SECRET = "bucket", "test-key-id", "test-secret-key"
START_S = 120.0
_PORT_FLAGS = [
    f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")
]


class S3Server:
    """One server. It keeps its objects and ports across `kill` and `start`.

    `enter` is a command that enters the network namespace with the address `host`.
    """

    def __init__(self, directory: Path, host: str = "127.0.0.1", enter: Sequence[str] = ()) -> None:
        self._enter = enter
        self._host = host
        self._directory = directory
        self._actions = ["Admin"]
        self._ports = dict(zip(_PORT_FLAGS, free_ports(len(_PORT_FLAGS)), strict=True))
        self._process: subprocess.Popen[bytes] | None = None
        self.address = f"{host}:{self._ports['s3.port']}"
        self.env = {
            "AWS_ACCESS_KEY_ID": KEY_ID,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_ENDPOINT_URL": f"http://{self.address}",
        }
        self.store = S3Store(
            BUCKET,
            endpoint=f"http://{self.address}",
            access_key_id=KEY_ID,
            secret_access_key=SECRET,
            client_options={"allow_http": True},
            retry_config={"max_retries": 0, "retry_timeout": timedelta(seconds=1)},
        )

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def _command(self) -> list[str]:
        assert WEED.exists(), "SeaweedFS is not installed: run make test-all"
        self._directory.mkdir(parents=True, exist_ok=True)
        credentials = [{"accessKey": KEY_ID, "secretKey": SECRET}]
        identity = {"name": "test", "credentials": credentials, "actions": self._actions}
        (self._directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        flags = {
            "dir": self._directory,
            "ip": self._host,
            "ip.bind": self._host,
            "master.peers": "none",
            "master.volumeSizeLimitMB": 256,
            "volume.max": 64,
            "volume.minFreeSpace": "100MiB",
            "s3.config": self._directory / "s3.json",
            "s3.domainName": DOMAIN,
            "s3.port.iceberg": 0,
            **self._ports,
        }
        return [str(WEED), "server", "-s3", *(f"-{k}={v}" for k, v in flags.items())]

    def start(self, retries: int = 2) -> None:
        """Start the server and wait until it stores objects."""
        command = self._command()
        with (self._directory / "weed.log").open("ab") as log:
            self._process = subprocess.Popen(
                [*self._enter, "setpriv", "--pdeathsig", "KILL", *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self._directory,
            )
        try:
            eventually_sync(self._is_ready, START_S, 0.25, what="the S3 server")
        except RuntimeError:
            # SeaweedFS sometimes crashes in a data race while it reads its configuration.
            if not retries:
                raise
            self.start(retries - 1)

    def kill(self) -> None:
        """Kill the server. It needs 30 s to stop on SIGTERM."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def restart_with(self, *actions: str) -> None:
        """Change what the credentials allow. The actions must include `Write` or `Admin`."""
        self.kill()
        self._actions = list(actions)
        self.start()

    @contextmanager
    def virtual_hosted(self, port: int, pem: Path | None = None) -> Iterator[dict[str, str]]:
        """Also serve on a port that refuses path style, as Alibaba OSS does. Yield its variables.

        Clients must resolve `BUCKET.DOMAIN` to `host`, or use the port as their HTTP proxy.

        Args:
            port: A free port of `host`.
            pem: A file with a certificate for `BUCKET.DOMAIN` and its key, to serve HTTPS.
        """
        config = self._directory / f"haproxy-{port}.cfg"
        config.write_text(f"""
            global
                maxconn 256
            listen s3
                mode http
                timeout connect 1m
                timeout client 5m
                timeout server 5m
                bind {self._host}:{port} {f"ssl crt {pem}" if pem else ""}
                http-request deny unless {{ hdr_beg(host) {BUCKET}.{DOMAIN} }}
                server weed {self.address}\n""")
        command = ["setpriv", "--pdeathsig", "KILL", "haproxy", "-db", "-f", str(config)]
        probe = [*self._enter, "bash", "-c", f": 2>&- </dev/tcp/{self._host}/{port}"]
        with subprocess.Popen([*self._enter, *command], stdin=subprocess.DEVNULL) as process:
            try:
                eventually_sync(lambda: subprocess.call(probe) == 0, what="HAProxy")
                yield self.env | {
                    "AWS_ENDPOINT_URL": f"{'https' if pem else 'http'}://{DOMAIN}:{port}",
                    "AWS_S3_ADDRESSING_STYLE": "virtual",
                }
            finally:
                process.kill()

    def uri(self, key: str = "") -> str:
        """Return the s3:// URI of a key or prefix."""
        return f"s3://{BUCKET}/{key}"

    def put(self, key: str, data: bytes) -> None:
        """Store an object."""
        self.store.put(key, data)

    def get(self, key: str) -> bytes:
        """Return the content of an object."""
        return bytes(self.store.get(key).bytes())

    def keys(self, prefix: str = "") -> list[str]:
        """Return the keys below a prefix, sorted."""
        return sorted(meta["path"] for meta in self.store.list(prefix).collect())

    def _make_bucket(self) -> None:
        filer = f"http://{self._host}:{self._ports['filer.port']}"
        httpx.post(f"{filer}/buckets/{BUCKET}/", trust_env=False, timeout=WAIT_TIMEOUT_S)

    def _is_ready(self) -> bool:
        assert self._process is not None, "not started"
        if self._process.poll() is not None:
            raise RuntimeError(f"SeaweedFS has exited: see {self._directory}/weed.log")
        with suppress(httpx.HTTPError, BaseError, OSError):
            self._make_bucket()
            self.put("ready", bytes(4096))
            self.store.delete("ready")
            return True
        return False


class MinioServer(S3Server):
    """MinIO, which unlike SeaweedFS 4.18 verifies the checksum of an upload."""

    def _make_bucket(self) -> None:
        """A directory is a bucket."""

    def _command(self) -> list[str]:
        (self._directory / "data" / BUCKET).mkdir(parents=True, exist_ok=True)
        return [
            *("env", f"MINIO_ROOT_USER={KEY_ID}", f"MINIO_ROOT_PASSWORD={SECRET}"),
            *("MINIO_BROWSER=off", "MINIO_UPDATE=off", f"HOME={self._directory}"),
            *(str(WEED.with_name("minio")), "server", "--address", self.address, "data"),
        ]
