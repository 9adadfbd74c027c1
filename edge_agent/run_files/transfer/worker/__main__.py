"""Entry point of the transfer helper."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from ipaddress import ip_address, ip_network

import msgspec

from edge_agent.run_files.transfer.jobs import TransferReport, TransferRequest
from edge_agent.run_files.transfer.worker.sources import Sources
from edge_agent.run_files.transfer.worker.transfer import Transfer, explain
from edge_agent.sandbox.egress import EgressPolicy
from intertie.base.clock import SystemClock
from intertie.base.system_trust import system_ca_file

REPORT_S = 0.5


def main() -> None:
    """Run the request on standard input."""
    os.umask(0o022)
    if bundle := system_ca_file():  # huggingface_hub would trust only certifi.
        os.environ["SSL_CERT_FILE"] = bundle
    request: TransferRequest = msgspec.json.decode(
        sys.stdin.buffer.readline(), type=TransferRequest
    )
    addresses = frozenset(map(ip_address, request.host_addresses))
    policy = EgressPolicy(
        request.rules or (),
        addresses,
        request.resolved,
        request.is_restricted,
        subnets=frozenset(map(ip_network, request.subnets)),
        denied=tuple(map(ip_network, request.denied)),
    )
    sources = Sources(None if request.rules is None else policy)
    transfer = Transfer(sources, request.stall_ms, SystemClock())
    running = ThreadPoolExecutor(1).submit(transfer.run, request.job)
    while wait([running], REPORT_S).not_done:
        is_limited = bool(transfer.rate_limited)
        _write(TransferReport(done=transfer.done, total=transfer.total, is_rate_limited=is_limited))
    try:
        _write(TransferReport(result=running.result()))
    except Exception as exc:  # noqa: BLE001 - the libraries have no common base class
        problem = explain(exc)
        _write(TransferReport(reason=problem.reason, message=str(problem)))
    os._exit(0)


def _write(report: TransferReport) -> None:
    os.write(1, msgspec.json.encode(report) + b"\n")


if __name__ == "__main__":
    main()
