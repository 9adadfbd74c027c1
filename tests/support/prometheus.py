"""The files in deploy/prometheus and deploy/grafana, and a real Prometheus that uses them."""

import contextlib
import json
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import yaml

from tests.support.waiting import WAIT_TIMEOUT_S, eventually_sync

ROOT = Path(__file__).parents[2]
PROMETHEUS = ROOT / "deploy" / "prometheus"
DASHBOARD = ROOT / "deploy" / "grafana" / "intertie.json"


def load(name: str) -> Any:
    """Parse a file of deploy/prometheus."""
    return yaml.safe_load((PROMETHEUS / name).read_text(encoding="utf-8"))


def alert_rules() -> list[dict[str, Any]]:
    return [rule for group in load("alerts.yml")["groups"] for rule in group["rules"]]


def dashboard_queries() -> list[str]:
    """Return the query of each panel's targets, with the variables as Grafana would set them."""
    panels = json.loads(DASHBOARD.read_text(encoding="utf-8"))["panels"]
    queries = [target["expr"] for p in panels if p["type"] != "row" for target in p["targets"]]
    return [q.replace("$region", ".*").replace("$__rate_interval", "10m") for q in queries]


@dataclass(frozen=True)
class Prometheus:
    url: str

    def query(self, expression: str) -> list[tuple[dict[str, str], float]]:
        """Return the labels and the value of each series."""
        form = {"query": expression}
        answer = httpx.post(f"{self.url}/api/v1/query", data=form, trust_env=False, timeout=30)
        assert answer.is_success, f"{expression}: {answer.text}"
        return [(s["metric"], float(s["value"][1])) for s in answer.json()["data"]["result"]]

    def value(self, expression: str) -> float | None:
        """Return the sum of all series, or None if there are none."""
        return next((value for _, value in self.query(f"sum({expression})")), None)

    def is_ready(self) -> bool:
        with contextlib.suppress(httpx.TransportError):
            return httpx.get(
                f"{self.url}/-/ready", trust_env=False, timeout=WAIT_TIMEOUT_S
            ).is_success
        return False


@contextlib.contextmanager
def prometheus(directory: Path, targets: Mapping[str, Sequence[str]]) -> Iterator[Prometheus]:
    """Run Prometheus with the example configuration, and with other targets for each job."""
    config = load("prometheus.yml")
    config["global"] = {"scrape_interval": "2s", "evaluation_interval": "2s"}
    config["rule_files"] = [str(PROMETHEUS / name) for name in config["rule_files"]]
    for job in config["scrape_configs"]:
        job["static_configs"] = [{"targets": list(targets[job["job_name"]])}]
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    command = [
        *("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"),
        *(f"--web.listen-address={address}", "--log.level=warn"),
    ]
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            server = Prometheus(f"http://{address}")
            eventually_sync(server.is_ready, 60, what="Prometheus")
            yield server
        finally:
            process.kill()
