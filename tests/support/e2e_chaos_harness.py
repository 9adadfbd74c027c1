"""A town to break: replicas over one PostgreSQL and etcd, regions, agents, a proxy on every link.

Its processes write their commits down, and their wall clocks can be shifted (`../watched`). Where
this machine lets us, each region has a real network to the replicas, on which packets are lost.
"""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from intertie.devcluster.delays import tell_delays
from intertie.devcluster.ports import free_ports
from tests.support.chaos.veth import Ether
from tests.support.disks.small import SmallDisk

ADDRESS = re.compile(r"127\.0\.0\.1:(\d+)")
DISK = 64 << 20
WATCHED = Path(__file__).parents[1] / "integration" / "e2e" / "watched"
WIRES = "wires"
REPLICAS = "replicas"
"""The place from where replicas dial each other: by one address each, which etcd tells them."""


@dataclass
class Wires:
    """The proxy between processes that dial each other directly: one door a link.

    Places are the names of processes. Regions reach replicas and each other through the
    federation's own proxy, which is `tell_delays`.
    """

    cluster: Any
    doors: dict[tuple[str, int], int] = field(default_factory=dict)
    """By who dials and the port that is meant."""

    @property
    def control(self) -> Path:
        return Path(self.cluster.layout.root / "wires.sock")

    def lay(self) -> None:
        """Open the doors; before anything starts that needs them."""
        shown = self.cluster.description
        behind = {ports[0]: name for name, ports in shown.etcds.items()}
        behind[shown.postgres] = "postgres"
        links = [(name, port) for name in shown.replicas for port in behind]
        behind |= {ports.grpc: name for name, ports in shown.replicas.items()}
        links += [(REPLICAS, ports.grpc) for ports in shown.replicas.values()]
        for name, region in shown.regions.items():
            behind[region.ports.grpc] = name
            links += [(agent, region.ports.grpc) for agent in region.agents]
        self.doors = dict(zip(links, free_ports(len(links)), strict=True))
        routes = [
            {"listen": door, "target": f"127.0.0.1:{port}", "origin": who, "place": behind[port]}
            for (who, port), door in self.doors.items()
        ]
        file = self.cluster.layout.root / "wires.json"
        file.write_text(json.dumps({"routes": routes, "paths": []}), encoding="utf-8")
        command = [sys.executable, "-m", "intertie.devcluster.delay", "--routes", str(file)]
        self.cluster.processes.start(WIRES, [*command, "--control", str(self.control)], "")

    def lead(self, name: str, tables: dict[str, Any]) -> dict[str, Any]:
        """The settings of a process with its links through their doors."""

        def through(match: re.Match[str]) -> str:
            port = int(match[1])
            anybody = self.doors.get((REPLICAS, port), port)
            return f"127.0.0.1:{self.doors.get((name, port), anybody)}"

        def led(value: Any) -> Any:
            if isinstance(value, list):
                return [led(each) for each in value]
            return ADDRESS.sub(through, value) if isinstance(value, str) else value

        return {
            table: {key: v if key == "listen" else led(v) for key, v in values.items()}
            for table, values in tables.items()
        }

    def cut(self, origin: str, place: str, *, is_cut: bool) -> None:
        """Hold back, or let flow, what goes from one process to another."""
        command = {"from": origin, "to": place, "cut": is_cut}
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(10)
            connection.connect(str(self.control))
            connection.sendall(json.dumps(command).encode() + b"\n")
            assert "paths" in json.loads(connection.makefile().readline())


@dataclass
class Town:
    """The federation and everything that can be done to it."""

    cluster: Any
    history: Path
    wires: Wires
    disks: dict[str, SmallDisk] = field(default_factory=dict)
    ethers: dict[str, Ether] = field(default_factory=dict)
    """The networks between regions and replicas, by region."""

    @property
    def replicas(self) -> list[str]:
        return list(self.cluster.description.replicas)

    @property
    def regions(self) -> list[str]:
        return list(self.cluster.description.regions)

    @property
    def agents(self) -> list[str]:
        return list(self.cluster.description.agents)

    @property
    def etcds(self) -> list[str]:
        return list(self.cluster.description.etcds)

    def lead(self, name: str, tables: dict[str, Any]) -> dict[str, Any]:
        """The settings of a process with its links as they are laid here."""
        led = self.wires.lead(name, tables)
        if name in self.ethers:
            upward, there = led["federation"], self.ethers[name].address
            endpoints = [ADDRESS.sub(rf"{there}:\1", each) for each in upward["endpoints"]]
            led["federation"] = {**upward, "endpoints": endpoints}
        return led

    def peers(self, name: str) -> list[str]:
        """Whom a process dials by the wires."""
        shown = self.cluster.description
        if name in shown.replicas:
            return ["postgres", REPLICAS, *shown.etcds]
        return [next(r for r, region in shown.regions.items() if name in region.agents)]

    def cut_wires(self, name: str, *, up: bool, down: bool, is_cut: bool) -> None:
        """Cut a replica or an agent off from all that it dials, in one direction or both."""
        for peer in self.peers(name):
            if up:
                self.wires.cut(name, peer, is_cut=is_cut)
            if down:
                self.wires.cut(peer, name, is_cut=is_cut)

    def cut_region(self, name: str, *, up: bool, down: bool, is_cut: bool) -> None:
        """The same between a region and all replicas: by losing packets, if they have a network."""
        if name in self.ethers:
            for way, wanted in (("up", up), ("down", down)):
                if wanted:
                    self.ethers[name].cut(way, is_cut=is_cut)
            return
        near = self.cluster.description.near
        for origin, place, wanted in ((name, near, up), (near, name, down)):
            if wanted:
                command = {"from": origin, "to": place, "cut": is_cut}
                tell_delays(self.cluster.layout, command)

    def shift_clock(self, name: str, offset_ms: int) -> None:
        """Set the wall clock of a process off from now on."""
        path = self.history / f"{name}.clock"
        path.with_suffix(".new").write_text(str(offset_ms), encoding="ascii")
        path.with_suffix(".new").replace(path)

    def etcd_leader(self) -> str:
        """The member that leads; any of them while there is none."""
        for name, (_, _, health) in self.cluster.description.etcds.items():
            with (
                contextlib.suppress(OSError),
                urlopen(f"http://127.0.0.1:{health}/metrics", timeout=2) as answer,
            ):
                if b"\netcd_server_is_leader 1\n" in answer.read():
                    return str(name)
        return "etcd"

    def restart_postgres(self) -> None:
        """End its sessions at once, as a crash does, and start it again."""
        os.kill(self.cluster.pid("postgres"), signal.SIGQUIT)
        self.cluster.processes.stop("postgres")
        self.cluster.start("postgres")

    def heal(self) -> None:
        """Take back all that lasts, and let everything run that should."""
        for name in (*self.replicas, *self.agents):
            self.cut_wires(name, up=True, down=True, is_cut=False)
        for name in self.regions:
            self.cut_region(name, up=True, down=True, is_cut=False)
        for disk in self.disks.values():
            disk.free()
        for path in self.history.glob("*.clock"):
            path.unlink()
        self.cluster.heal()


@contextlib.contextmanager
def ended_with_us(directory: Path) -> Iterator[None]:
    """Have nothing below this directory outlive this process, also if it is killed."""
    command = [sys.executable, str(WATCHED / "ending.py"), str(directory)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True) as watcher:
        yield
        watcher.kill()
