"""Set up the development environment: `.venv/`, `.tools/` and missing Debian packages.

This script runs before anything is installed, so it imports only the standard library. A stamp file
with a digest of its inputs makes repeated runs fast. It installs etcd and PostgreSQL for their
programs only, and does not start their system services.
"""

import compileall
import hashlib
import importlib.util
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PYTHON = os.path.realpath(sys.executable)
"""The interpreter without links, because the users of tasks cannot enter a home directory."""
VENV = ROOT / ".venv"
TOOLS = ROOT / ".tools"
ML_VENV = (TOOLS / "ml").resolve()
FLOWER_VENV = (TOOLS / "flower").resolve()
AWS_VENV = TOOLS / "aws"
CONDA_PREFIX = TOOLS / "conda"
FOCUS_PREFIX = TOOLS / "focus"
CODE_SERVER_PREFIX = TOOLS / "code-server"
WHEELS = TOOLS / "wheels"
NOTEBOOK_WHEELS = WHEELS / "notebooks"
GPU_SOFTWARE = TOOLS / "gpu"
GPU_PACKAGES = (
    "deepspeed==0.20.3",
    "nvidia-cuda-runtime==13.0.96",
    "nvidia-cuda-runtime-cu12==12.8.90",
)
VLLM = "vllm==0.11.0"
"""The version of examples/llm. It needs an older Python, except for its part of `GPU_MODULES`."""
GPU_MODULES = ("deepspeed/launcher/", "deepspeed/constants.py", "vllm/platforms/")
"""The parts of the frameworks that select devices."""
TORCH = "torch==2.16.0"
"""The version of examples/finetune. Nodes in tests find it in `WHEELS`."""
PIP = "pip==26.3.1"
PIP_INSTALL = (
    *(str(VENV / "bin" / "python"), "-m", "pip"),
    *("install", "-qq", "--disable-pip-version-check"),
)
BUF = "@bufbuild/buf@1.76.0"
AXE = "axe-core@4.14.2"
AXE_PREFIX = TOOLS / AXE.replace("@", "-")
MERMAID = TOOLS / "mermaid" / "mermaid-13.0.0.tgz"
STAMPED_FILES = (
    "pyproject.toml",
    "client/pyproject.toml",
    "tools/environment.py",
    "tools/constraints.txt",
)
PACKAGES = {
    "intertie": ROOT / "client" / "intertie",
    **{name: ROOT / name for name in ("serverlib", "federation", "regional", "edge_agent")},
    **{name: ROOT / name for name in ("servercli", "twin", "devcluster")},
}
"""The directory of each import name in the two distributions."""

DEMO_PROGRAMS = {
    "catatonit": ("catatonit",),
    "crun": ("crun",),
    "etcd": ("etcd-server",),
    "haproxy": ("haproxy",),
    "nft": ("nftables",),
    "slirp4netns": ("slirp4netns",),
    "sshfs": ("sshfs",),
    "/usr/lib/openssh/sftp-server": ("openssh-sftp-server",),
}
"""The Debian packages that provide each required program."""
TEST_PROGRAMS = {
    **DEMO_PROGRAMS,
    "/lib/systemd/systemd": ("systemd",),
    "busybox": ("busybox-static",),
    "curl": ("curl",),
    "dnsmasq": ("dnsmasq-base",),
    "docker-registry": ("docker-registry",),
    "dropbear": ("dropbear-bin",),
    "faketime": ("faketime",),
    "gcc": ("gcc", "libc6-dev"),
    "go": ("golang-go",),
    "gosu": ("gosu",),
    "ip": ("iproute2",),
    "jq": ("jq",),
    "luacheck": ("lua-check",),
    "make": ("make",),
    "mkfs.ext4": ("e2fsprogs",),
    "openssl": ("openssl",),
    "podman": ("podman",),
    "promtool": ("prometheus",),
    "rclone": ("rclone",),
    "rsync": ("rsync",),
    "ssh": ("openssh-client",),
    "runc": ("runc",),
    "skopeo": ("skopeo",),
    "postgres": ("postgresql",),
    "xz": ("xz-utils",),
}
BROWSER_PROGRAMS = {"chromium": ("chromium",), "node": ("nodejs",), "npm": ("npm",)}
GENERATOR_FILES = {
    "/usr/bin/protoc": "protobuf-compiler",
    "/usr/include/google/protobuf/any.proto": "libprotobuf-dev",
    "/usr/bin/protoc-gen-go": "protoc-gen-go",
    "/usr/bin/protoc-gen-go-grpc": "protoc-gen-go-grpc",
    "/usr/share/gocode/src/google.golang.org/grpc": "golang-google-grpc-dev",
    "/usr/share/gocode/src/google.golang.org/protobuf": "golang-google-protobuf-dev",
    "/usr/bin/javac": "default-jdk-headless",
    "/usr/bin/grpc_java_plugin": "protobuf-compiler-grpc-java-plugin",
    "/usr/share/java/grpc-stub.jar": "libgrpc-java",
    "/usr/share/java/protobuf.jar": "libprotobuf-java",
    "/usr/share/java/geronimo-annotation-1.3-spec.jar": "libgeronimo-annotation-1.3-spec-java",
}
"""A file of each Debian package that generates or builds stubs for Go and Java."""
SLURM_PROGRAMS = {
    "munged": ("munge",),
    "sbatch": ("slurm-client",),
    "slurmctld": ("slurmctld",),
    "slurmd": ("slurmd",),
}
"""Only `make test-hosts` and the benchmarks need these."""
KUBERNETES_PROGRAMS = {
    "buildah": ("buildah",),
    "containerd": ("containerd",),
    "debootstrap": ("debootstrap",),
    "iptables": ("iptables",),
    "runc": ("runc",),
    "/usr/lib/cni/bridge": ("containernetworking-plugins",),
}
GUEST_PROGRAMS = {
    "aarch64-linux-gnu-strip": ("binutils-aarch64-linux-gnu",),
    "depmod": ("kmod",),
    "mkfs.ext4": ("e2fsprogs",),
    "mmdebstrap": ("mmdebstrap",),
    "qemu-system-aarch64": ("qemu-system-arm",),
    "qemu-system-x86_64": ("qemu-system-x86",),
    "rsync": ("rsync",),
    "ssh": ("openssh-client",),
}
"""These build and run the guests of `make test-hosts`."""
DEBIAN_KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
"""Verifies the packages of the guests. Ubuntu does not install it by default.

Debian also signs a release with the previous release's key, so Debian 12's keyring is enough.
"""
CONDA_PROGRAMS = {
    "coredns": "coredns",
    "grpcurl": "grpcurl",
    "helm": "kubernetes-helm",
    "kubectl": "kubernetes-client=1.34",
    "kubelet": "kubernetes-server=1.34",
    "llama-server": "llama.cpp=*=cpu*",
    "minio": "minio-server",
    "s5cmd": "s5cmd",
    "weed": "seaweedfs",
}
"""The conda-forge package of each program that only the slow suites need."""
DEBIAN_POSTGRES = Path("/usr/lib/postgresql")
"""Debian installs PostgreSQL's server programs here, outside PATH."""

INSTALL_SCRIPT = """
set -eu
policy=/usr/sbin/policy-rc.d
if [ ! -e "$policy" ]; then
    trap 'rm -f "$policy"' EXIT
    printf '#!/bin/sh\\nexit 101\\n' >"$policy"
    chmod 755 "$policy"
fi
export DEBIAN_FRONTEND=noninteractive RUNLEVEL=1
apt-get -qq update
apt-get -qq install -y --no-install-recommends "$@" >/dev/null
for package in "$@"; do
    [ -d /run/systemd/system ] || continue
    case "$package" in
        etcd-server) systemctl disable --quiet --now etcd || true ;;
        containerd | munge | slurmctld | slurmd | squid)
            systemctl disable --quiet --now "$package" || true ;;
        pgbouncer | postgresql | prometheus)
            systemctl disable --quiet --now "$package" || true ;;
    esac
done
"""
"""Installs packages while policy-rc.d forbids them to start services (invoke-rc.d(8))."""


def main(purpose: str) -> int:
    """Update the environment for `purpose`: `demo`, `test`, `heavy`, `hosts` or `figures`."""
    install_debian_packages(missing_packages(purpose))
    install_python_packages(with_tools=purpose != "demo")
    compile_sources()
    if purpose == "figures":
        pip_install(["--group", "figures"])
    if purpose == "test":
        install_buf()
        install_mermaid()
        install_aws_tools()
    if purpose in ("heavy", "hosts"):
        install_heavy_software()
    if purpose == "heavy":
        install_flower()
        install_gpu_software()
        install_focus_validator()
        install_code_server()
        install_axe()
        install_node_modules()
    return 0


def install_heavy_software() -> None:
    """Install the third-party software of the slow suites into `.tools/`."""
    if not all((CONDA_PREFIX / "bin" / name).exists() for name in CONDA_PROGRAMS):
        if shutil.which("micromamba") is None:
            sys.exit("this suite needs micromamba on PATH: see https://mamba.readthedocs.io")
        progress("installing Kubernetes, Helm, grpcurl, llama.cpp and S3 servers into .tools/")
        create = ["micromamba", "create", "-qy", "-p", str(CONDA_PREFIX), "-c", "conda-forge"]
        subprocess.run([*create, *CONDA_PROGRAMS.values()], check=True)
    if not ML_VENV.exists():
        progress("installing PyTorch and other ML libraries into .tools/")
        subprocess.run([PYTHON, "-m", "venv", "--without-pip", str(ML_VENV)], check=True)
    pip = [str(VENV / "bin" / "python"), "-m", "pip", "--python", str(ML_VENV)]
    subprocess.run([*pip, "install", "-qq", "--group", "ml"], check=True, cwd=ROOT)
    if not any(WHEELS.glob("torch-*.whl")):
        progress("downloading the PyTorch wheel into .tools/")
        subprocess.run([*pip, "download", "-qq", "--no-deps", "-d", str(WHEELS), TORCH], check=True)
    if not any(NOTEBOOK_WHEELS.glob("jupyterlab-*.whl")):
        progress("downloading JupyterLab and TensorBoard into .tools/")
        download = [*pip, "download", "-qq", "-d", str(NOTEBOOK_WHEELS)]
        subprocess.run([*download, "jupyterlab==4.*", "tensorboard==2.*"], check=True)


def install_flower() -> None:
    """Install Flower and PyTorch for the nodes that run examples/flower."""
    if not FLOWER_VENV.exists():
        progress("installing Flower into .tools/")
        subprocess.run([PYTHON, "-m", "venv", "--without-pip", str(FLOWER_VENV)], check=True)
    pip = [str(VENV / "bin" / "python"), "-m", "pip", "--python", str(FLOWER_VENV)]
    subprocess.run([*pip, "install", "-qq", "--group", "flower"], check=True, cwd=ROOT)


def install_gpu_software(target: Path = GPU_SOFTWARE) -> None:
    """Download `GPU_PACKAGES` without dependencies, and NVIDIA's driver library. Keeps 35 MB."""
    if target.exists():
        return
    progress("downloading DeepSpeed, vLLM and CUDA libraries into .tools/")
    with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
        result = Path(scratch, "result")
        pip = [str(VENV / "bin" / "python"), "-m", "pip", "wheel", "-qq", "--no-deps"]
        subprocess.run([*pip, "-w", str(result), *GPU_PACKAGES], check=True)
        download = [*pip[:3], "download", "-qq", "--no-deps", "--python-version=3.13", VLLM]
        subprocess.run([*download, "-d", str(result)], check=True)
        for wheel in (*result.glob("deepspeed-*"), *result.glob("vllm-*")):
            with zipfile.ZipFile(wheel) as archive:
                names = [name for name in archive.namelist() if name.startswith(GPU_MODULES)]
                archive.extractall(result / "frameworks", names)
            wheel.unlink()
        (result / "driver").mkdir()
        shutil.copy(download_libcuda(Path(scratch)), result / "driver")
        result.rename(target)


def download_libcuda(directory: Path) -> Path:
    """Unpack driver 535 from Debian 12's non-free area, without changing this system's sources."""
    sources = directory / "sources.list"
    mirror = "http://deb.debian.org/debian"
    sources.write_text(f"deb [signed-by={DEBIAN_KEYRING}] {mirror} bookworm non-free\n")
    (directory / "lists" / "partial").mkdir(parents=True)
    apt = ["apt-get", "-qq", f"-oDir::Etc::SourceList={sources}", "-oDir::Etc::SourceParts=-"]
    apt += [f"-oDir::State::Lists={directory}/lists", f"-oDir::Cache={directory}"]
    subprocess.run([*apt, "update"], check=True)
    subprocess.run([*apt, "download", "libcuda1"], check=True, cwd=directory)
    (package,) = directory.glob("libcuda1_*.deb")
    subprocess.run(["dpkg-deb", "-x", str(package), str(directory)], check=True)
    return next(directory.glob("usr/lib/*/nvidia/current/libcuda.so.1"))


def install_aws_tools() -> None:
    """Install the AWS client and moto's S3 server, unless their stamp is current."""
    stamp = AWS_VENV / "intertie.stamp"
    if stamp.exists() and stamp.read_text(encoding="ascii") == environment_digest():
        return
    progress("installing the AWS client and moto into .tools/")
    create = [PYTHON, "-m", "venv", "--clear", "--without-pip", str(AWS_VENV)]
    subprocess.run(create, check=True)
    pip = [str(VENV / "bin" / "python"), "-m", "pip", "--python", str(AWS_VENV)]
    subprocess.run([*pip, "install", "-qq", "--no-compile", "--group", "aws"], check=True, cwd=ROOT)
    stamp.write_text(environment_digest(), encoding="ascii")


def install_focus_validator() -> Path:
    """Install the FinOps Foundation's validator if it is missing, and return its interpreter.

    It needs Python 3.12 and an older pyarrow than ours, so it gets its own environment.
    """
    python = FOCUS_PREFIX / "bin" / "python"
    if not (FOCUS_PREFIX / "bin" / "focus-validator").exists():
        progress("installing the FOCUS validator into .tools/")
        create = ["micromamba", "create", "-qy", "-p", str(FOCUS_PREFIX), "-c", "conda-forge"]
        if not python.exists():
            subprocess.run([*create, "python=3.12", "pip"], check=True)
        packages = ["focus-validator==2.2.1", "pyarrow<22"]
        subprocess.run([str(python), "-m", "pip", "install", "-qq", *packages], check=True)
    return python


def install_code_server() -> Path:
    """Install code-server, with its own Node.js, if it is missing. Return its prefix."""
    if not (CODE_SERVER_PREFIX / "bin" / "code-server").exists():
        progress("installing code-server into .tools/")
        create = ["micromamba", "create", "-qy", "-p", str(CODE_SERVER_PREFIX), "-c", "conda-forge"]
        subprocess.run([*create, "code-server"], check=True)
    return CODE_SERVER_PREFIX.resolve()


def missing_packages(purpose: str) -> list[str]:
    """Return the Debian packages whose programs are not installed."""
    programs = dict(DEMO_PROGRAMS if purpose == "demo" else TEST_PROGRAMS)
    if purpose == "test" and not (buf_program().exists() and MERMAID.exists()):
        programs |= {"node": ("nodejs",), "npm": ("npm",)}
    if purpose == "heavy":
        programs |= BROWSER_PROGRAMS | {"mmdebstrap": ("mmdebstrap",), "squid": ("squid",)}
        programs |= {"pgbouncer": ("pgbouncer",), "tmux": ("tmux",)}
    if purpose == "hosts":
        programs |= SLURM_PROGRAMS | KUBERNETES_PROGRAMS | GUEST_PROGRAMS | BROWSER_PROGRAMS
    search = f"{os.environ.get('PATH', '')}:/usr/sbin"  # Only root has it in PATH on Debian.
    missing = [
        package
        for program, packages in programs.items()
        if shutil.which(program, path=search) is None
        and not any(DEBIAN_POSTGRES.glob(f"*/bin/{program}"))
        for package in packages
    ]
    if purpose != "demo" and not any(Path("/usr/lib").glob("*/libnss_wrapper.so")):
        missing.append("libnss-wrapper")
    if purpose == "heavy" and not Path("/usr/lib/python3/dist-packages/mpi4py").exists():
        missing += ["openmpi-bin", "python3-mpi4py"]
    if purpose == "heavy":
        missing += [package for file, package in GENERATOR_FILES.items() if not Path(file).exists()]
    if purpose in ("heavy", "hosts") and not Path("/usr/include/hdf5").exists():
        missing += ["libhdf5-dev", "pkgconf"]  # pip compiles h5py for Keras: it has no wheel.
    if purpose in ("heavy", "hosts") and not DEBIAN_KEYRING.exists():
        missing.append("debian-archive-keyring")
    if importlib.util.find_spec("ensurepip") is None:
        missing.append(f"python{sys.version_info.major}.{sys.version_info.minor}-venv")
    return missing


def install_debian_packages(packages: list[str]) -> None:
    """Install `packages` without prompts, or exit with instructions if that is not possible."""
    if not packages:
        return
    by_hand = f"install these packages by hand and run make again: {' '.join(packages)}"
    if shutil.which("apt-get") is None:
        sys.exit(f"this system has no apt-get; {by_hand}")
    command = ["sh", "-c", INSTALL_SCRIPT, "install", *packages]
    if os.geteuid() != 0:
        if shutil.which("sudo") is None:
            sys.exit(f"not root and no sudo; {by_hand}")
        command = ["sudo", *command]
    progress(f"installing Debian packages: {' '.join(packages)}")
    if subprocess.run(command, check=False, stdin=subprocess.DEVNULL).returncode != 0:
        sys.exit(f"apt-get failed; {by_hand}")


def install_python_packages(*, with_tools: bool) -> None:
    """Install this project into `.venv/`, unless the stamp is current.

    `with_tools` adds the development tools. A `.venv/` is recreated if another interpreter made it,
    or if its first installation was interrupted.
    """
    stamp, unfinished = VENV / "intertie.stamp", TOOLS / "venv.unfinished"
    complete = environment_digest()
    expected = complete if with_tools else f"{complete} without tools"
    is_intact = not unfinished.exists()
    if is_intact and stamp.exists() and stamp.read_text(encoding="ascii") in (expected, complete):
        return
    progress("installing Python packages into .venv/")
    TOOLS.mkdir(exist_ok=True)
    if not is_intact or (VENV / "bin" / "python").resolve() != Path(PYTHON):
        unfinished.touch()
        subprocess.run([PYTHON, "-m", "venv", "--clear", str(VENV)], check=True)
    subprocess.run([*PIP_INSTALL, PIP], check=True, cwd=ROOT)
    tools = ["--group", "dev"] if with_tools else []
    pip_install(["--editable", "client", "--editable", ".[examples,postgres,twin]", *tools])
    stamp.write_text(expected, encoding="ascii")
    unfinished.unlink(missing_ok=True)


def compile_sources() -> None:
    """Compile the project to bytecode, which pip skips for an editable install.

    Many container images set PYTHONDONTWRITEBYTECODE, so every process would compile it again.
    """
    for directory in PACKAGES.values():
        compileall.compile_dir(directory, quiet=1)


def pip_install(what: list[str]) -> None:
    """Run `pip install` in `.venv/` with the pinned versions."""
    constraints = ROOT / "tools" / "constraints.txt"
    pinned = ["--constraint", str(constraints)] if constraints.exists() else []
    subprocess.run([*PIP_INSTALL, *pinned, *what], check=True, cwd=ROOT)


def environment_digest() -> str:
    """Return a SHA-256 digest of the interpreter's version and the dependency files."""
    digest = hashlib.sha256(sys.version.encode())
    for name in STAMPED_FILES:
        path = ROOT / name
        digest.update(path.read_bytes() if path.exists() else b"absent")
    return digest.hexdigest()


def buf_program() -> Path:
    """Return the path of buf. It contains the version, so an upgrade installs it again."""
    version = BUF.rpartition("@")[2]
    return TOOLS / f"buf-{version}" / "node_modules" / ".bin" / "buf"


def install_buf() -> None:
    """Install the buf binary from its npm package."""
    if not buf_program().exists():
        npm_install([BUF], buf_program().parent.parent.parent)


def install_axe() -> Path:
    """Install the accessibility checker if it is missing, and return the path of its script."""
    script = AXE_PREFIX / "node_modules" / "axe-core" / "axe.min.js"
    if not script.exists():
        npm_install([AXE], AXE_PREFIX)
    return script


def install_node_modules() -> Path:
    """Install the dependencies of examples/node if they are missing, and return their directory."""
    manifest = (ROOT / "examples" / "node" / "package.json").read_bytes()
    stamp = TOOLS / "node" / "intertie.stamp"
    if not stamp.exists() or stamp.read_bytes() != manifest:
        pins = json.loads(manifest)["dependencies"]
        npm_install([f"{name}@{version}" for name, version in pins.items()], stamp.parent)
        stamp.write_bytes(manifest)
    return stamp.with_name("node_modules")


def npm_install(packages: list[str], prefix: Path) -> None:
    """Install npm packages below `prefix`."""
    progress(f"installing {' '.join(packages)} into .tools/")
    prefix.mkdir(parents=True, exist_ok=True)
    quiet = ["--silent", "--no-audit", "--no-fund", "--no-save", "--no-package-lock"]
    subprocess.run(
        ["npm", "install", *quiet, "--prefix", str(prefix), *packages], check=True, cwd=prefix
    )


def install_mermaid() -> None:
    """Unpack Mermaid's browser bundle from its npm package, for the documentation site."""
    script = MERMAID.with_name("mermaid.min.js")
    if MERMAID.exists() and script.exists():
        return
    MERMAID.parent.mkdir(parents=True, exist_ok=True)
    command = ["npm", "pack", "--silent", MERMAID.stem.replace("-", "@")]
    subprocess.run(command, check=True, cwd=MERMAID.parent, stdout=subprocess.DEVNULL)
    with tarfile.open(MERMAID) as archive:
        bundle = archive.extractfile("package/dist/mermaid.min.js")
        assert bundle is not None, "the bundle is a regular file"
        script.write_bytes(bundle.read())


def progress(message: str) -> None:
    """Print a progress line without buffering."""
    print(message, flush=True)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1] if len(sys.argv) > 1 else "test"))
    except subprocess.CalledProcessError as exc:
        sys.exit(f"set-up failed in: {' '.join(exc.cmd)}\nrun make again to continue")
    except KeyboardInterrupt:
        sys.exit("interrupted; run make again to continue")
