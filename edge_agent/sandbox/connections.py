"""Record which run contacts which address through veth (docs/tasks/sandbox.md).

A rule in each sandbox's table on the host sends the first packet of a connection to a netlink log
group (linux/netfilter/nfnetlink_log.h). The launcher records which run has the source address.
"""

import asyncio
import logging
import os
import socket
import struct
import zlib
from collections.abc import Iterator
from contextlib import closing, suppress
from logging.handlers import RotatingFileHandler
from pathlib import Path

import msgspec

from intertie.base.interfaces import Clock
from serverlib.telemetry.connection_log import FILE, ConnectionGap, ConnectionRecord

MAX_DESTINATIONS_PER_MINUTE = 300
"""For each run, so that a scan does not quickly displace the records of others."""
_FILE_BYTES = 16 << 20
_OLD_FILES = 15
_NETLINK_NETFILTER = 12
_SO_RCVBUFFORCE = 33
_NFULNL_MSG_CONFIG = 0x401
_REQUEST_WITH_ACK = 5
_NLMSG_ERROR = 2
_NFULA_PAYLOAD = 9
_HEADER_BYTES = 20
_BIND = struct.pack("=HHB3x", 5, 1, 1)
"""The attribute NFULA_CFG_CMD with NFULNL_CFG_CMD_BIND."""
_PROTOCOLS = {1: "icmp", 6: "tcp", 17: "udp"}


class ConnectionLog:
    """Writes the log in `directory`. The constructor raises OSError."""

    def __init__(self, directory: Path, clock: Clock) -> None:
        self.owners = directory / "owners"
        # Running sandboxes keep their group while the agent restarts. Operators use low numbers.
        self.group = 0x8000 | zlib.crc32(os.fsencode(directory)) & 0x7FFF
        self._clock = clock
        self._minute = 0
        self._destinations: dict[str, set[tuple[str, str, int]]] = {}
        for path in (directory, self.owners):
            path.mkdir(0o700, exist_ok=True)
        self._file = RotatingFileHandler(directory / FILE, "a", _FILE_BYTES, _OLD_FILES, delay=True)
        self._socket = _subscribe(self.group)

    async def run(self) -> None:
        """Record connections until cancelled."""
        with self._socket, closing(self._file):
            await self._write_gap(ConnectionGap.AGENT_STARTED)
            while True:
                try:
                    message = await asyncio.get_running_loop().sock_recv(self._socket, 1 << 16)
                except OSError:  # ENOBUFS
                    await self._write_gap(ConnectionGap.OVERLOAD)
                    continue
                for packet in _packets(message):
                    await self._record(packet)
                await asyncio.sleep(0)  # A flood must not starve the rest of the agent.

    async def _record(self, packet: bytes) -> None:
        """Log the destination of an IPv4 packet (RFC 791)."""
        run = "unknown"
        with suppress(OSError):
            run = str((self.owners / socket.inet_ntoa(packet[12:16])).readlink())
        protocol = _PROTOCOLS.get(packet[9], str(packet[9]))
        payload = packet[(packet[0] & 0xF) * 4 :]
        port = int.from_bytes(payload[2:4]) if protocol in ("tcp", "udp") else 0
        await self.add(run, (socket.inet_ntoa(packet[16:20]), protocol, port))

    async def add(self, run: str, destination: tuple[str, str, int]) -> None:
        """Log that a run contacted (address, protocol, port), at most once per minute."""
        now_ms = self._clock.now().utc_ms
        if now_ms // 60_000 != self._minute:
            self._minute = now_ms // 60_000
            self._destinations.clear()
        seen = self._destinations.setdefault(run, set())
        if destination in seen or len(seen) >= MAX_DESTINATIONS_PER_MINUTE:
            return
        seen.add(destination)
        await self._write(ConnectionRecord(now_ms, run, *destination))
        if len(seen) == MAX_DESTINATIONS_PER_MINUTE:
            await self._write_gap(ConnectionGap.RUN_LIMIT, run)

    async def _write_gap(self, gap: ConnectionGap, run: str = "") -> None:
        await self._write(ConnectionRecord(self._clock.now().utc_ms, run, gap=gap))

    async def _write(self, record: ConnectionRecord) -> None:
        """If the disk is full, the handler prints the record to the agent's own log."""
        line = logging.makeLogRecord({"msg": msgspec.json.encode(record).decode()})
        await asyncio.to_thread(self._file.handle, line)


def _subscribe(group: int) -> socket.socket:
    size = _HEADER_BYTES + len(_BIND)
    header = struct.pack("=IHH10x", size, _NFULNL_MSG_CONFIG, _REQUEST_WITH_ACK) + group.to_bytes(2)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as netlink:
        with suppress(PermissionError):  # in a user namespace
            netlink.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 8 << 20)
        netlink.send(header + _BIND)
        kind, status = struct.unpack_from("=4xH10xi", netlink.recv(1 << 16))
        if kind == _NLMSG_ERROR and status:
            raise OSError(-status, f"netlink log group {group}: {os.strerror(-status)}")
        netlink.setblocking(False)
        return netlink.dup()


def _packets(message: bytes) -> Iterator[bytes]:
    """Yield the packet of a message, if it has one. The rule sends each in its own datagram."""
    offset = _HEADER_BYTES
    while offset < len(message):
        size, kind = struct.unpack_from("=HH", message, offset)
        if kind == _NFULA_PAYLOAD:
            yield message[offset + 4 : offset + size]
        offset += max(4, size + -size % 4)
