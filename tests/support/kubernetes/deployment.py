"""A federation and a region that the Helm chart installs, as docs/operate/kubernetes.md describes.

PostgreSQL, etcd and S3 run outside the cluster. All commands are the ones that an operator types.
"""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from devcluster.postgres import LocalPostgres
from tests.support.etcd_server import ServerTls, running_etcd
from tests.support.kubernetes.cluster import Kubernetes
from tests.support.kubernetes.image import IMAGE, ROOT, intertie_archive
from tests.support.s3_server import BUCKET, S3Server

CHART = ROOT / "deploy" / "helm" / "intertie"
NAMESPACE, REGION, JURISDICTION = "lending", "cloud", "DE/DE-HE"
POD_SECURITY = "pod-security.kubernetes.io/enforce"
TARIFF = {"version": "cloud-1", "currency": "EUR", "rates": [{"meter": "cpu", "price": 8}]}
"""Tasks without a budget accept this price even while the region has no competitor."""


@dataclass(frozen=True)
class Deployment:
    """The installation. `directory` is the home of the administrator and of all other hosts."""

    kubernetes: Kubernetes
    directory: Path

    @property
    def join_endpoint(self) -> str:
        """host:port of the federation's join port."""
        return f"{self.kubernetes.service_address(10)}:7444"

    @property
    def contexts(self) -> Path:
        """The client configuration with the contexts of all users and operators."""
        return self.directory / "contexts.toml"

    def cli(self, *arguments: str | Path, context: str = "root") -> str:
        """Run `intertie` outside the cluster, and return its output."""
        command = [sys.executable, "-m", "intertie.cli", "--retry-timeout=60s", *arguments]
        contexts = {"INTERTIE_CONFIG": str(self.contexts)}
        done = subprocess.run(
            command,
            env=os.environ | contexts | {"INTERTIE_CONTEXT": context},
            cwd=self.directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def json(self, *arguments: str | Path, context: str = "root") -> Any:
        """Run `intertie ... -o json` and parse the output."""
        return json.loads(self.cli(*arguments, "-o", "json", context=context))

    def token(self, role: str, *options: str, context: str = "root") -> str:
        """Create a join token."""
        return self.cli(
            "admin", "token", "create", "--role", role, *options, "-o", "name", context=context
        )

    def operator(self, *arguments: str) -> str:
        """Run a command in the region's pod."""
        pod = ("-n", NAMESPACE, "intertie-region-0", "-c", "region")
        return self.kubernetes.kubectl("exec", *pod, "--", *arguments).strip()

    def install(self, namespace: str, values: dict[str, Any]) -> None:
        """Install the release `intertie`, or change some of its values, and wait for its pods."""
        options = ("--install", "--reuse-values", "--wait", "--timeout=3m", "--values=-")
        text = json.dumps({"image": IMAGE, **values})
        try:
            self.kubernetes.helm(
                "upgrade", "intertie", CHART, "-n", namespace, *options, stdin=text
            )
        except RuntimeError as exc:
            exc.add_note(self.kubernetes.kubectl("describe", "pods", "-n", namespace))
            raise

    def secret(self, namespace: str, name: str, *sources: str) -> None:
        """Create a Secret from options such as `--from-file`."""
        self.kubernetes.kubectl("create", "secret", "generic", name, "-n", namespace, *sources)

    def pilot_pods(self) -> list[str]:
        """Return the names of the pods of pilots."""
        pods = self.kubernetes.get("pods", "-n", NAMESPACE, "-l", "intertie.io/pilot")
        return [pod["metadata"]["name"] for pod in pods]

    def install_region(
        self, pilots: dict[str, Any], tariff: Mapping[str, object] = TARIFF, **values: str
    ) -> None:
        """Install the region with pilots, in a namespace that enforces the restricted standard."""
        self.kubernetes.kubectl("create", "namespace", NAMESPACE)
        self.kubernetes.kubectl("label", "namespace", NAMESPACE, f"{POD_SECURITY}=restricted")
        volume = self.directory / "volume"
        volume.mkdir()
        volume.chmod(0o777)  # The kubelet does not apply fsGroup to a hostPath volume.
        self.kubernetes.add_volume("region", volume)
        token = self.token("region", "--region", REGION, "--pre-approved")
        self.secret(NAMESPACE, "join", f"--from-literal=token={token}")
        region = {
            "enabled": True,
            "endpoint": self.join_endpoint,
            "tokenSecret": "join",
            "jurisdiction": JURISDICTION,
            "lending": {"share": 1, "notice": "30s"},
            "tariff": tariff,
            "resources": {"requests": {"cpu": 0}},
        }
        parts = {"region": region, "pilots": {"enabled": True, "config": pilots}}
        self.install(NAMESPACE, parts | values)


@contextlib.contextmanager
def deployed_federation() -> Iterator[Deployment]:
    """Start Kubernetes and install a federation of two replicas. Context `ann` is a user."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="helm-")))
        directory.chmod(0o755)
        kubernetes = stack.enter_context(Kubernetes(directory / "kubernetes"))
        kubernetes.load_image(intertie_archive(directory))
        kubernetes.kubectl("create", "namespace", "federation")
        deployment, host = Deployment(kubernetes, directory), kubernetes.service_address(10)
        settings = (f"--host={host}", f"--jurisdiction={JURISDICTION}", "--currency=EUR")
        deployment.cli("server", "federation", "init", "--dir=fed", *settings)
        subprocess.run(
            ["tar", "-cf", "keys.tar", "-C", "fed", "ca", "keys"], cwd=directory, check=True
        )
        deployment.secret("federation", "keys", f"--from-file={directory / 'keys.tar'}")
        _start_stores(stack, deployment)
        federation = {
            "enabled": True,
            "host": host,
            "jurisdiction": JURISDICTION,
            "currency": "EUR",
            "keysSecret": "keys",
            "envSecret": "stores",
            "blobs": f"s3://{BUCKET}/blobs",
            "archive": f"s3://{BUCKET}/archive",
            "etcd": {"endpoints": [_start_etcd(stack, deployment)], "tlsSecret": "etcd"},
            "service": {"type": "ClusterIP", "clusterIP": host},
            "resources": {"requests": {"cpu": 0}},
        }
        deployment.install("federation", {"federation": federation})
        token = deployment.token("client", "--project=vision", "--name=ann")
        deployment.cli("join", token, "--endpoint", deployment.join_endpoint)
        yield deployment


def _start_stores(stack: contextlib.ExitStack, deployment: Deployment) -> None:
    postgres = LocalPostgres(deployment.directory / "postgres", password="secret")
    postgres.start()
    stack.callback(postgres.kill)
    s3 = stack.enter_context(S3Server(deployment.directory / "s3"))
    expose = deployment.kubernetes.expose
    variables = s3.env | {
        "AWS_ENDPOINT_URL": f"http://{expose(s3.address)}",
        "INTERTIE_FEDERATION_STORE": postgres.url().replace(
            f"127.0.0.1:{postgres.port}", expose(f"127.0.0.1:{postgres.port}")
        ),
    }
    deployment.secret(
        "federation", "stores", *(f"--from-literal={k}={v}" for k, v in variables.items())
    )


def _start_etcd(stack: contextlib.ExitStack, deployment: Deployment) -> str:
    """Start etcd with one self-signed certificate for server and client. Return its endpoint."""
    certificate, key = deployment.directory / "etcd.crt", deployment.directory / "etcd.key"
    names = f"subjectAltName=IP:127.0.0.1,IP:{deployment.kubernetes.host_address}"
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=etcd"]
    request += ["-addext", names, "-keyout", str(key), "-out", str(certificate)]
    subprocess.run(request, check=True, capture_output=True)
    tls = ServerTls(certificate, certificate, key)
    etcd = stack.enter_context(running_etcd(deployment.directory / "etcd", tls=tls))
    files = {"ca.crt": certificate, "tls.crt": certificate, "tls.key": key}
    deployment.secret("federation", "etcd", *(f"--from-file={k}={v}" for k, v in files.items()))
    return deployment.kubernetes.expose(etcd.endpoints[0])
