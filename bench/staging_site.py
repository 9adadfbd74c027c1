"""A site whose S3 server is 20 ms away, for `staging.py`. Needs root."""

import os
import tempfile
from collections.abc import Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from multiprocessing import get_context
from pathlib import Path
from typing import Any

from obstore.store import S3Store

from edge_agent.supervisor.machine import linux
from tests.support.cluster import RealCluster, make_cluster
from tests.support.namespaces import OTHER_PUBLIC, PUBLIC, Namespace
from tests.support.s3_server import S3Server
from tests.support.sites.link import Link, compile_link

RTT_MS = 20


@dataclass(frozen=True, slots=True)
class DistantBucket:
    """SeaweedFS behind a delayed link, and a scratch directory."""

    s3: S3Server
    directory: Path

    def put_all(self, objects: Mapping[str, bytes]) -> None:
        """Store objects by key."""
        # obstore's threads would stay in the network namespace of the first bucket.
        with ProcessPoolExecutor(1, get_context("spawn")) as process:
            process.submit(_put_all, self.s3.store.config, dict(objects)).result()

    def received_bytes(self) -> int:
        """Return the bytes that have crossed the link to the site, with all headers."""
        table = Path("/proc/thread-self/net/dev").read_text(encoding="ascii")
        return int(table.partition("wan:")[2].split()[0])


def _put_all(config: Any, objects: Mapping[str, bytes]) -> None:
    # With the default retries, because SeaweedFS can fail concurrent writes.
    store = S3Store(config=config, client_options={"allow_http": True})
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(store.put, objects, objects.values()))


@contextmanager
def distant_bucket() -> Iterator[DistantBucket]:
    """Move the main thread, and all that it starts, into the site's network namespace."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="it-bench-")))
        home = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        stack.callback(os.close, home)
        stack.callback(linux.enter_namespace, f"/proc/self/fd/{home}")
        site, origin = Namespace(stack, OTHER_PUBLIC), Namespace(stack, PUBLIC)
        Link(stack, compile_link(directory), site, origin, "wan").set(rtt_ms=RTT_MS)
        for each in (site, origin):
            each.shell(f"ip address add {each.address} dev wan; ip route add default dev wan")
        s3 = S3Server(directory / "s3", PUBLIC, origin.enter)
        linux.enter_namespace(site.path)
        yield DistantBucket(stack.enter_context(s3), directory)


@contextmanager
def site_federation(agents: int, task_path: str = "") -> Iterator[RealCluster]:
    """Run a federation whose nodes connect their sandboxes as an installed agent does."""
    cluster = make_cluster(agents)
    for number in range(1, agents + 1):
        cluster.change(f"agent-{number}", "sandbox", veth=True)
        if task_path:
            cluster.change(f"agent-{number}", "", task_path=task_path)
    try:
        cluster.up(agents)
        yield cluster
    finally:
        cluster.end()
