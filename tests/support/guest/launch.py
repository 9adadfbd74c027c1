"""Start the process of a guest, in one of two ways. Neither needs KVM.

QEMU emulates a whole machine for Debian's ordinary kernel. Floating-point code is then over a
hundred times slower. User-mode Linux is Debian's kernel built as a program for the host. It has
one CPU and slow system calls, but it computes at the host's speed, and it cannot reboot.
"""

import json
import os
import platform
import shlex
import socket
import subprocess
from pathlib import Path

from tests.support.guest.image import ARM64, X86_64, Image
from tests.support.waiting import eventually_sync

MEMORY_MIB = 6_144
"""Enough for the demo. The host provides only the pages that the guest touches."""
GUEST_ADDRESS = "10.0.2.15"

_MACHINES = {
    # Nehalem is the oldest CPU that NumPy's wheels accept. Emulated vector units are slow.
    X86_64.architecture: ("-cpu", "Nehalem"),
    # This CPU has no pointer authentication, which is very slow to emulate.
    ARM64.architecture: ("-cpu", "cortex-a72", "-machine", "virt"),
}
_KERNEL_ARGUMENTS = (
    "rw quiet net.ifnames=0 "
    # Compiling Debian's hundred AppArmor profiles would double the time of the boot. AppArmor
    # itself stays enabled, and a test can load a profile with apparmor_parser.
    "systemd.mask=apparmor.service systemd.ssh_auto=no"
)
_QEMU_KERNEL_ARGUMENTS = (
    f"{_KERNEL_ARGUMENTS} root=/dev/nvme0n1 rootwait mitigations=off nokaslr "
    # On a busy host, the kernel would distrust the TSC, and use the very slow HPET.
    "tsc=reliable clocksource=tsc"
)
_USER_MODE_KERNEL_ARGUMENTS = (
    f"{_KERNEL_ARGUMENTS} root=/dev/ubda mem={MEMORY_MIB}M con=null con0=null,fd:1 "
    # This kernel corrupts its page tables when a process with an io_uring forks.
    "sysctl.kernel.io_uring_disabled=2"
)
_CONSOLES = {X86_64.architecture: "ttyS0", ARM64.architecture: "ttyAMA0"}


def start_qemu(image: Image, directory: Path, ssh_port: int) -> int:
    """Start QEMU in the background, and return its process ID.

    It uses KVM if the host has it, unless INTERTIE_TEST_KVM is 0. Otherwise it emulates the CPU.
    """
    architecture = image.recipe.architecture
    forward = f"hostfwd=tcp:127.0.0.1:{ssh_port}-{GUEST_ADDRESS}:22"
    command = [
        f"qemu-system-{architecture}",
        *_MACHINES[architecture],
        *(("-accel", "kvm") if _has_kvm(architecture) else ()),
        *("-accel", "tcg,tb-size=1024", "-smp", "2", "-m", str(MEMORY_MIB)),
        *("-nodefaults", "-display", "none", "-serial", f"file:{directory / 'console.log'}"),
        *("-daemonize", "-pidfile", str(directory / "guest.pid")),
        *("-kernel", str(image.kernel)),
        *("-append", f"{_QEMU_KERNEL_ARGUMENTS} console={_CONSOLES[architecture]}"),
        # Debian's cloud kernel has the NVMe driver built in, so it needs no initial RAM disk.
        *("-drive", f"file={image.disk},format=raw,if=none,id=disk,snapshot=on"),
        *("-device", "nvme,drive=disk,serial=1"),
        *("-netdev", f"user,id=net,ipv6=off,{forward}"),
        *("-device", "virtio-net-pci,netdev=net,romfile="),
        *("-device", "virtio-rng-pci"),
    ]
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL)
    return int((directory / "guest.pid").read_text(encoding="ascii"))


def _has_kvm(architecture: str) -> bool:
    is_wanted = os.environ.get("INTERTIE_TEST_KVM") != "0"
    is_native = architecture == X86_64.architecture == platform.machine()
    # A host can have /dev/kvm without the CPU's support, for special guests. Debian's kernel hangs.
    has_extensions = bool({"vmx", "svm"} & set(Path("/proc/cpuinfo").read_text().split()))
    return is_wanted and is_native and has_extensions and os.access("/dev/kvm", os.R_OK | os.W_OK)


def start_user_mode(image: Image, directory: Path, ssh_port: int) -> int:
    """Start User-mode Linux and its network in the background.

    Returns:
        The ID of the process whose end stops all of them, since they share a PID namespace.
    """
    # The kernel is linked to the libraries of its Debian release, so it runs in the image's tree.
    script = f"""
        cd {shlex.quote(str(directory))}
        root={shlex.quote(str(image.root))}
        slirp4netns --target-type=bess --api-socket=api.sock network.sock &
        until [ -S network.sock ]; do sleep 0.1; done
        mount --rbind /dev "$root/dev"
        mount -t tmpfs memory "$root/dev/shm"
        mount -t proc proc "$root/proc"
        mount --bind . "$root/mnt"
        mount --bind -o ro "$root/.." "$root/media"
        TMPDIR=/dev/shm /usr/sbin/chroot "$root" linux.uml {_USER_MODE_KERNEL_ARGUMENTS} \\
            uml_dir=/mnt ubd0=/mnt/disk.cow,/media/disk.img \\
            vec0:transport=bess,dst=/mnt/network.sock
    """
    namespaces = shlex.join(["unshare", "--mount", "--pid", "--kill-child", "sh", "-euc", script])
    background = f"setsid {namespaces} </dev/null >console.log 2>&1 & echo $!"
    pid = int(subprocess.check_output(["sh", "-c", background], cwd=directory))
    eventually_sync(lambda: _forward_ssh(directory / "api.sock", ssh_port), what="slirp4netns")
    return pid


def _forward_ssh(api: Path, port: int) -> bool:
    """Ask slirp4netns to forward a port of the host's loopback. Return whether it did."""
    rule = {
        "proto": "tcp",
        "host_addr": "127.0.0.1",
        "host_port": port,
        "guest_addr": GUEST_ADDRESS,
        "guest_port": 22,
    }
    with socket.socket(socket.AF_UNIX) as connection:
        if connection.connect_ex(str(api)) != 0:
            return False
        connection.sendall(json.dumps({"execute": "add_hostfwd", "arguments": rule}).encode())
        connection.shutdown(socket.SHUT_WR)
        return "return" in json.loads(connection.recv(4096))
