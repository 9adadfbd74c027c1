"""Images and Python environments on real processes, with a real registry."""

import asyncio
import json
import re
import shutil
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.formats.specfile import parse_spec
from intertie.identity.files import write_private
from intertie.model.spec import PythonSpec
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient
from serverlib.rules.capability.simulated import FAULTS_DIRECTORY, FAULTS_FILE
from tests.support.canaries import files_with
from tests.support.cluster import User, last_run
from tests.support.conda import local_channel, needs_micromamba
from tests.support.functions import run_script
from tests.support.inside import PIPELINE, submitter
from tests.support.python_builds import publish_installed, tiny_project, write_files
from tests.support.registry import (
    CREDENTIALS,
    SYSTEM_PYTHON,
    busybox_layer,
    entry,
    layer,
    python_layer,
    write_wheel,
)
from tests.support.software_cluster import Settings, SoftwareCluster, software_cluster
from tests.support.sweeps import commit_all
from tests.support.waiting import eventually

HOOK = """
import json, sys
root = json.load(open(json.load(sys.stdin)["bundle"] + "/config.json"))["root"]["path"]
print("ran", file=open(root + "/hook", "w"))
"""
"""Finds the container's root in the same way as the hooks of nvidia-ctk."""


def write_cdi_file(directory: Path) -> None:
    """Describe two stand-in GPUs, a driver library, and a hook that leaves a file in the root."""
    (directory / "libcuda.so.1").write_text("driver\n")
    devices = [
        {
            "name": str(i),
            "containerEdits": {"deviceNodes": [{"path": f"/dev/gpu{i}", "hostPath": "/dev/zero"}]},
        }
        for i in range(2)
    ]
    library = {
        "hostPath": str(directory / "libcuda.so.1"),
        "containerPath": "/usr/lib/libcuda.so.1",
    }
    edits = {
        "env": ["DRIVER=fake"],
        "mounts": [library | {"options": ["ro", "nosuid", "nodev", "bind"]}],
        "hooks": [
            {
                "hookName": "createContainer",
                "path": str(SYSTEM_PYTHON),
                "args": ["python3", "-c", HOOK],
            }
        ],
    }
    spec = {"kind": "nvidia.com/gpu", "devices": devices, "containerEdits": edits}
    (directory / "nvidia.json").write_text(json.dumps({"cdiVersion": "0.5.0", **spec}))


@pytest.fixture(scope="module")
def site() -> Iterator[SoftwareCluster]:
    with tempfile.TemporaryDirectory(prefix="it-") as cdi:
        Path(cdi).chmod(0o755)
        write_cdi_file(Path(cdi))
        settings: Settings = {"": {"fake_gpus": "H100:2"}, "images": {"cdi_directories": [cdi]}}
        with software_cluster({"west": 2, "east": 1}, settings) as site:
            site.registry.push("busybox", busybox_layer())
            yield site


@pytest.fixture
async def user(site: SoftwareCluster) -> AsyncIterator[User]:
    async with Client.from_context("dev", config=site.cluster.layout.context_file) as client:
        user = User(client)
        yield user
        await user.clear()


async def submit(user: User, text: str, base: Path = Path()) -> Task:
    return await user.create(parse_spec(text.encode()), base=base)


async def output(user: User, task: Task, rank: int = 0) -> str:
    ended = await user.wait(task, 180)
    assert ended.state is TaskState.SUCCEEDED, (ended.message, await user.logs(task, "stderr"))
    return (await user.logs(task, rank=rank)).decode()


async def test_the_entrypoint_environment_and_user_of_an_image(
    site: SoftwareCluster, user: User
) -> None:
    home = "/home/app"
    script = 'echo "$0 $(id -un) $OWN $JOINED $(pwd)"; cat ~/own ~/made-by-setup'
    digest = site.registry.push(
        "app",
        busybox_layer(),
        Entrypoint=["sh", "-c", script],
        Cmd=["default"],
        Env=["PATH=/bin", "OWN=image"],
        User="app",
        WorkingDir=f"{home}/work",
    )
    task = await submit(
        user,
        f"""run:
          image: {site.registry.address}/app
          setup: echo setup | tee ~/made-by-setup > result
          env: {{JOINED: "${{OWN}}:${{INTERTIE_SCRATCH}}"}}""",
    )
    expected = f"default app image image:/intertie/scratch {home}/work\nprivate\nsetup\n"
    assert await output(user, task) == expected
    assert last_run(await user.wait(task)).image_digest == digest
    assert [each.path async for each in user.client.list_outputs(str(task.name))] == ["result"]


@pytest.mark.heavy
async def test_files_return_to_the_working_directory_of_an_image(
    site: SoftwareCluster, user: User
) -> None:
    script = """
    if [ $INTERTIE_RUN = 1 ]; then
        mkdir out; echo a | tee out/kept out/old other > out/state
        chmod 640 out/state; touch -d @1000 out/state
    fi
    [ $INTERTIE_RUN = 3 ] && { rm out/old; ls . out; exec cat out/state; }
    if [ $INTERTIE_RUN = 2 ]; then
        was=$(stat -c '%U %a %Y' out/state); echo $was | tee -a out/kept out/old >> out/state
    fi
    trap 'exit 143' TERM; sleep 3; echo ready $INTERTIE_RUN; sleep 600 & wait
    """
    site.registry.push(
        "resumes",
        busybox_layer(),
        Cmd=["sh", "-ec", script],
        User="app",
        WorkingDir=str(Path("/home", "app", "work")),  # in the image
    )
    image = f"{site.registry.address}/resumes"
    task = await submit(user, f"run: {{image: '{image}'}}\ncheckpoint: {{}}")
    for run in (1, 2):
        await user.wait_for_log(task, b"ready %d" % run)
        region = (await user.wait_running(task)).region
        async with PoolClient.from_context(region, config=site.cluster.layout.context_file) as pool:
            await pool.evict_run(str(task.name), "test")
    found = " ".join((await output(user, task)).split())
    messages = [run.message for run in (await user.wait(task)).runs]
    assert found == ".: other out out: kept state a app 640 1000", messages
    outputs = {each.path async for each in user.client.list_outputs(str(task.name))}
    assert {"out/kept", "out/state"} <= outputs


async def test_a_task_keeps_its_digest_in_another_region(site: SoftwareCluster, user: User) -> None:
    first = site.registry.push("moving", busybox_layer(), layer(entry("version", b"first\n")))
    task = await submit(
        user,
        f"""
        run:
          image: {site.registry.address}/moving
          shell: true
          command: cat /version; [ $INTERTIE_RUN != 1 ] || sleep 600
        tolerance: {{interruptible: true}}""",
    )
    run = await user.wait_running(task)
    site.registry.push("moving", busybox_layer(), layer(entry("version", b"second\n")))
    async with site.reclaimed(run.region):
        assert await output(user, task) == "first\n"
    runs = (await user.wait(task)).runs
    assert {each.region for each in runs} == {"west", "east"}
    assert {each.image_digest for each in runs} == {first}


async def test_a_gang_gets_its_devices_through_cdi(site: SoftwareCluster, user: User) -> None:
    task = await submit(
        user,
        f"""
        run:
          image: {site.registry.address}/busybox
          shell: true
          command: echo $DRIVER; cat /usr/lib/libcuda.so.1 /hook; head -qc1 /dev/gpu* | wc -c
        resources: {{accelerators: "H100:1"}}
        gang: {{nodes: 2}}""",
    )
    for rank in (0, 1):
        assert await output(user, task, rank=rank) == "fake\ndriver\nran\n1\n"


async def test_a_private_image_with_a_secret(site: SoftwareCluster, user: User) -> None:
    site.private_registry.push("private", busybox_layer(), Cmd=["env"])
    await user.client.set_secret("LOGIN", CREDENTIALS)
    image = f"{site.private_registry.address}/private"
    task = await submit(user, f"run: {{image: '{image}', image_pull_secret: LOGIN}}")
    assert "LOGIN" not in await output(user, task)


async def test_a_python_environment_is_read_only(
    site: SoftwareCluster, user: User, tmp_path: Path
) -> None:
    write_wheel(site.wheels, "alpha")
    (tmp_path / "requirements.txt").write_text("alpha\n")
    text = """run:
      python: requirements.txt
      setup: alpha
      shell: true
      command: python -c 'import alpha; alpha.main()'; ! touch /intertie/python/venv/x"""
    assert await output(user, await submit(user, text, tmp_path)) == "alpha 1.0\n" * 2


@pytest.mark.heavy
async def test_a_project_runs_with_its_built_files_and_its_warnings(
    site: SoftwareCluster, user: User, tmp_path: Path
) -> None:
    write_wheel(site.wheels, "alpha")
    write_files(tmp_path, tiny_project("alpha[typo]"))
    run = "python: pyproject.toml, workdir: ., setup: touch src/built.py, command: [app]"
    task = await submit(user, f"run: {{{run}}}", tmp_path)
    assert await output(user, task) == "first first\n"
    stderr = (await user.logs(task, "stderr")).decode()
    assert stderr.startswith("run.python: warning: ")
    assert "typo" in stderr


@pytest.mark.heavy
@pytest.mark.parametrize("residency", ["{}", "{within: [DE]}"])
async def test_a_rerun_has_the_old_code_image_and_packages(
    site: SoftwareCluster, user: User, tmp_path: Path, residency: str
) -> None:
    name = f"moving{len(residency)}"
    site.registry.push(
        name, busybox_layer(), python_layer(), Env=["PATH=/bin:/usr/bin", "IMAGE=old"]
    )
    write_wheel(site.wheels, name)
    write_files(tmp_path, {"job.sh": f"{name}; echo $IMAGE $A", "requirements.txt": name})
    run = f"image: '{site.registry.address}/{name}', python: {{file: requirements.txt}}, workdir: ."
    text = f"run: {{{run}, command: [sh, job.sh]}}\nresidency: {residency}"
    task = await submit(user, text, tmp_path)
    assert await output(user, task) == f"{name} 1.0\nold\n"

    site.registry.push(name, busybox_layer())
    write_wheel(site.wheels, name, "2.0")
    (tmp_path / "job.sh").unlink()
    result = site.cluster.cli("task", "rerun", task.id, "--set", "run.env.A=new", "-o", "name")
    assert (result.returncode, result.stderr) == (0, "")
    again = await user.client.get_task(result.stdout.strip())
    assert await output(user, again) == f"{name} 1.0\nold new\n"
    spec = (await user.client.with_details(again)).spec
    assert spec is not None
    pin = "-c .intertie-constraints.txt"
    assert spec.run.python == PythonSpec(file="requirements.txt", requirements=(pin,))


async def test_a_python_environment_is_deleted_with_its_task(
    site: SoftwareCluster, user: User
) -> None:
    write_wheel(site.wheels, "private_code")
    spec = parse_spec(b"run: {python: [private_code], command: ['true']}")
    task = await user.client.create_task(spec)
    await output(user, task)

    def copies() -> list[Path]:
        found = files_with(site.cluster.layout.root, "private_code")
        return [path for path in found if "trees" in path.parts]

    assert copies()
    await user.client.delete_tasks([str(task.name)])
    await eventually(lambda: not copies(), what="the removal of the environment")


@pytest.mark.parametrize(
    ("python", "install"),
    [("", "pip install plugin"), ("python: [tool]", "python -m pip install plugin")],
)
@pytest.mark.heavy
async def test_pip_in_the_setup_installs_for_one_run(
    site: SoftwareCluster, user: User, python: str, install: str
) -> None:
    write_wheel(site.wheels, "tool")
    write_wheel(site.wheels, "plugin", requires=["tool"])
    text = f"""run:
      {python}
      setup: {install} >&2; plugin; head -qn1 $(command -v tool pip)
      command: [python3, -c, "import plugin, tool; print(plugin.__file__, tool.__file__)"]"""
    *printed, plugin, tool = (await output(user, await submit(user, text))).split()
    assert printed[:2] == ["plugin", "1.0"]
    assert [line.rstrip("3") for line in printed[2:]] == [
        "#!/intertie/scratch/.venv/bin/python"
    ] * 2
    assert plugin.startswith("/intertie/scratch/")
    assert tool.startswith("/intertie/python/" if python else "/intertie/scratch/")


@pytest.mark.heavy
async def test_pip_in_the_command_sees_the_environment(site: SoftwareCluster, user: User) -> None:
    write_wheel(site.wheels, "tool")
    write_wheel(site.wheels, "plugin", requires=["tool"])
    text = "run: {python: [tool], shell: true, command: pip install -q plugin; pip freeze}"
    assert (await output(user, await submit(user, text))).split() == ["plugin==1.0", "tool==1.0"]


@pytest.mark.heavy
async def test_a_build_gets_only_what_it_names(
    site: SoftwareCluster, user: User, tmp_path: Path
) -> None:
    write_files(tmp_path, {"src/kernel": "one\n", "train": "1"})
    for name in ("NAMED", "UNNAMED"):
        await user.client.set_secret(name, f"value-of-{name}")
    text = f"""
        placement: {{only: [east]}}
        resources: {{accelerators: "H100:1", cpu: 0.5, memory: 128MiB, disk: 64MiB}}
        run:
          image: {site.registry.address}/busybox
          workdir: .
          env: {{MODE: fast, RATE: first}}
          secrets: [NAMED, UNNAMED]
          command: [cat, /seen]
          build:
            files: [./src/]
            script: |
              exec > /seen
              cat /proc/sys/kernel/random/uuid src/kernel; ls; find /dev -name 'gpu*'
              env | grep -o -e ^.*NAMED= -e ^RATE  # $NAMED
              echo $MODE $TORCH_CUDA_ARCH_LIST"""
    first = await output(user, await submit(user, text, tmp_path))
    assert first.splitlines()[1:] == ["one", "src", "NAMED=", "fast 9.0"]
    write_files(tmp_path, {"src/kernel": "one\n", "train": "22"})
    assert await output(user, await submit(user, text.replace("first", "next"), tmp_path)) == first
    write_files(tmp_path, {"src/kernel": "two\n"})
    assert "two" in await output(user, await submit(user, text, tmp_path))


@pytest.mark.heavy
async def test_one_build_serves_a_task_a_workspace_a_service_and_a_function(
    site: SoftwareCluster, user: User, tmp_path: Path
) -> None:
    site.registry.push("built", busybox_layer(), python_layer())
    for name in ("alpha", "beta", "gamma"):
        write_wheel(site.wheels, name)
    publish_installed(tmp_path / "index", "pip")
    for wheel in tmp_path.glob("index/pip/*"):
        shutil.copy(wheel, site.wheels)
    write_files(tmp_path, {"extra.txt": "beta"})
    script = "alpha; pip install -r extra.txt; cat /proc/sys/kernel/random/uuid > /stamp"
    build = {"script": script, "files": ["extra.txt"]}
    run = {"image": f"{site.registry.address}/built", "python": ["alpha", "pip"], "build": build}
    resources = {"cpu": 0.5, "memory": "256MiB", "disk": "64MiB"}
    common = {"placement": {"only": ["east"]}, "resources": resources}

    def text(run: object, **fields: object) -> str:
        return json.dumps({"run": run, **common, **fields})

    command = ["sh", "-c", "python -c 'import alpha, beta, gamma' && cat /stamp"]
    task = text({**run, "setup": "pip install -q gamma", "command": command})
    stamp = await output(user, await submit(user, task, tmp_path))
    forced = parse_spec(task.encode(), changes={"run.build.cache_key": "v2"})
    assert await output(user, await user.create(forced, base=tmp_path)) != stamp

    client = user.client
    workspace = parse_spec(text(run, name="built", kind="workspace").encode())
    await client.create_workspace(workspace, base=tmp_path)
    name = str((await client.wait_for_workspace("built")).task.name)
    printed = [each.stdout async for each in client.exec(name, ["sh", "-c", "beta; cat /stamp"])]
    await client.delete_workspace("built")
    assert b"".join(printed).decode() == f"beta 1.0\n{stamp}"

    server = ["sh", "-c", f"grep {stamp.strip()} /stamp && exec python3 -m http.server $PORT"]
    service = text({**run, "command": server}, name="web", kind="service", service={})
    await client.wait_for_service("web", (await submit(user, service, tmp_path)).id)
    await client.delete_service("web")

    source = f"""
        import os; os.chdir({str(tmp_path)!r})
        @intertie.function(
            image={run["image"]!r}, requirements={run["python"]}, build={build}, **{common}
        )
        def read():
            import beta
            return open("/stamp").read()
        print(read.remote(), end="")"""
    if sys.version.startswith(SYSTEM_PYTHON.resolve().name.removeprefix("python")):
        assert (await asyncio.to_thread(run_script, site.cluster, source))[0] == stamp


@pytest.mark.heavy
async def test_the_output_of_a_build_is_live_and_masked(site: SoftwareCluster, user: User) -> None:
    await user.client.set_secret("TOKEN", "value-of-token")
    run = f"image: {site.registry.address}/busybox, command: [id], secrets: [TOKEN]"
    task = await submit(user, f"run: {{{run}, build: 'echo using $TOKEN; sleep 600'}}")
    await user.wait_until(task, lambda found: "using ***" in str(found.run), "the build's line")
    assert await user.logs(task, "stderr") == b"using ***\n"

    task = await user.wait(await submit(user, f"run: {{{run}, build: 'seq 2000; exit 3'}}"))
    assert "exit code 3" in task.message
    assert (await user.logs(task, "stderr")).split() == [b"%d" % n for n in range(1, 2001)]

    run = run.replace("[id]", "[sh, -c, 'echo ran >&2']")
    task = await user.wait(await submit(user, f"run: {{{run}, build: echo built}}"))
    assert await user.logs(task, "stderr") == b"built\nran\n"
    shown = await asyncio.to_thread(site.cluster.cli, "task", "show", task.id)
    assert re.search(r"(?i)build layer:? +[0-9a-f]{16}", shown.stdout), shown.stdout


@pytest.mark.heavy
async def test_a_python_environment_on_a_variants_image(site: SoftwareCluster, user: User) -> None:
    write_wheel(site.wheels, "beta")
    site.registry.push("python", busybox_layer(), python_layer())
    variant = f"{{when: {{}}, image: '{site.registry.address}/python'}}"
    run = "python: [beta], setup: 'true', command: [busybox, env, beta]"
    text = f"run: {{variants: [{variant}], {run}}}"
    assert await output(user, await submit(user, text)) == "beta 1.0\n"


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ("image: REGISTRY/unknown", "manifest unknown"),
        ("python: [unknown], command: [a]", "No solution found"),
        ("setup: exit 7, command: [echo]", "exited with code 7"),
    ],
)
async def test_a_users_error_fails_at_once(
    site: SoftwareCluster, user: User, fields: str, message: str
) -> None:
    task = await submit(user, f"run: {{{fields.replace('REGISTRY', site.registry.address)}}}")
    ended = await user.wait(task)
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, FailureClass.USER)
    assert (len(ended.runs), last_run(ended).placements) == (1, 1)
    assert message in ended.message


@pytest.mark.heavy
async def test_a_workspace_keeps_the_home_of_an_images_user_and_outlives_jupyter(
    site: SoftwareCluster,
) -> None:
    cli = site.cluster.cli
    site.registry.push("lab", busybox_layer(), User="app", Env=["PATH=/bin", "HOME=/home/app"])
    image = f"--image={site.registry.address}/lab"
    created = cli("workspace", "create", "lab", image, "--jupyter", "--memory=64MiB", "--disk=1GiB")
    assert "JupyterLab has failed" in created.stderr  # The image has no Python.
    cli("task", "exec", "lab", "--", "sh", "-c", "umask 077; echo key > ~app/id")
    assert cli("workspace", "stop").returncode == 0
    assert cli("workspace", "start", "--region=east").returncode == 0
    found = cli("task", "exec", "lab", "--", "sh", "-c", "stat -c '%a %U' ~/id; cat id")
    assert found.stdout == "600 app\nkey\n", found.stderr
    assert cli("workspace", "delete", "lab", "--yes").returncode == 0


CONDA = (
    f"files: {[{'path': path} for path in local_channel('channel')]}, "
    "python: environment.yml, env: {RATE: own, TOOL_ROOT: /own}"
)
CONDA_FILE = "channels: [./channel]\nvariables: {RATE: file, MODE: it's}\ndependencies: "


@pytest.mark.heavy
@needs_micromamba
@pytest.mark.parametrize("has_image", [False, True])
async def test_conda_in_a_task_a_workspace_and_a_service(
    site: SoftwareCluster, user: User, tmp_path: Path, has_image: bool
) -> None:
    write_files(tmp_path, {"environment.yml": f"{CONDA_FILE}[tool]", **local_channel("channel")})
    run = CONDA
    if has_image:
        resolver = str(next(Path("/usr/lib").glob("*/libresolv.so.2")))
        layers = (busybox_layer(), python_layer(), layer(host_files={resolver: Path(resolver)}))
        env = ["PATH=/bin:/usr/bin", "CONDA_PREFIX=/opt/conda", "CONDA_SHLVL=1"]
        site.registry.push("glibc", *layers, Env=env)
        run += f", image: {site.registry.address}/glibc"
    script = "echo $(tool) $RATE $MODE $TOOL_HOME"
    expected = "tool 2 own it's /own/tool\n"  # Version 2 needs CUDA.
    task = await submit(user, f"run: {{{run}, command: [sh, -c, '{script}']}}", tmp_path)
    assert await output(user, task) == f"activated\n{expected}"
    listed = site.cluster.cli("task", "show", task.id, "--packages").stdout
    assert re.search(r"tool +2\S* +conda", listed), listed

    client = user.client
    text = "name: lab\nkind: workspace\nresources: {cpu: 0.5, memory: 256MiB, disk: 64MiB}"
    await client.create_workspace(parse_spec(f"{text}\nrun: {{{run}}}".encode()), base=tmp_path)
    name = str((await client.wait_for_workspace("lab")).task.name)
    printed = [each.stdout async for each in client.exec(name, ["sh", "-c", script])]
    await client.delete_workspace("lab")
    assert b"".join(printed).decode() == expected

    server = "[sh, -c, 'tool && exec python3 -m http.server $PORT']"
    text = f"name: web\nkind: service\nservice: {{}}\nrun: {{{run}, command: {server}}}"
    await client.wait_for_service("web", (await submit(user, text, tmp_path)).id)
    await client.delete_service("web")


@pytest.mark.heavy
@needs_micromamba
async def test_conda_without_a_solution_fails_once(user: User, tmp_path: Path) -> None:
    write_files(tmp_path, {"environment.yml": f"{CONDA_FILE}[tool=9]", **local_channel("channel")})
    task = await user.wait(await submit(user, f"run: {{{CONDA}, command: [tool]}}", tmp_path), 180)
    assert (task.failure_class, len(task.runs)) == (FailureClass.USER, 1)
    assert "tool =9 * does not exist" in task.message


@pytest.mark.heavy
async def test_the_command_works_in_an_image_without_python_or_a_network(
    site: SoftwareCluster, user: User
) -> None:
    spec = submitter(user, PIPELINE)
    run = changed(spec.run, image=f"{site.registry.address}/busybox", network="none")
    assert "sum: code-0 code-1" in await output(user, await user.create(changed(spec, run=run)))


@pytest.mark.heavy
@pytest.mark.parametrize("python", ["", "python: [listed_env],"], ids=["image", "environment"])
async def test_the_record_of_a_restricted_task_stays_in_its_region(
    site: SoftwareCluster, user: User, tmp_path: Path, python: str
) -> None:
    cluster = site.cluster
    write_wheel(site.wheels, "listed_env", "1.5")
    packages = f"usr/local/lib/{SYSTEM_PYTHON.resolve().name}/dist-packages"
    own = layer(entry(f"{packages}/listed_image-2.0.dist-info/INSTALLER", b"pip"))
    digest = site.registry.push("listed", busybox_layer(), python_layer(), own)
    # The image has no pip, so the setup writes what pip would.
    where = "$VIRTUAL_ENV/lib/python3*/site-packages" if python else f"/{packages}"
    (tmp_path / "install.sh").write_text(f"cd {where} && mkdir listed_setup-3.0.dist-info")
    (tmp_path / "train.sh").write_text("""sleep 8; echo '{"listed-loss": 2}' > metrics.json""")
    commit = commit_all(tmp_path)
    run = f"image: {site.registry.address}/listed, {python} setup: sh install.sh, workdir: ."
    text = f"run: {{{run}, command: [sh, train.sh]}}\nresidency: {{within: [DE]}}\n"
    text += "matrix: {LR: [listed-rate]}\nplacement: {only: [east]}\n"
    text += "resources: {accelerators: 2, cpu: 0.5, memory: 512MiB, disk: 1GiB}"
    faults = cluster.layout.process(site.agents("east")[0]) / FAULTS_DIRECTORY / FAULTS_FILE
    faults.parent.mkdir(exist_ok=True)
    array = await submit(user, text, tmp_path)
    (task,) = [each async for each in user.client.list_members(array)]
    await user.wait_running(task)
    busy = {"utilization_percent": "80", "memory_used_bytes": "4096"}
    write_private(faults, json.dumps({"readings": {1: busy}}).encode())
    try:
        await output(user, task)
    finally:
        write_private(faults, b"{}")

    shown = json.loads(cluster.cli("task", "show", task.id, "-o", "json").stdout)
    record = shown["record"]
    assert (record["git_commit"], shown["runs"][0]["image_digest"]) == (commit, digest)
    assert record["peak_device_memory_bytes"] == 4096
    assert 0 < record["mean_device_utilization"] <= 0.401
    expected = {("listed-image", "2.0", "image"), ("listed-setup", "3.0", "setup")}
    if python:
        expected.add(("listed-env", "1.5", "environment"))
    assert {tuple(each.values()) for each in record["software"]["packages"]} == expected
    (member,) = await user.client.sweep_members(array)
    assert (member.parameters, member.metrics) == ({"LR": "listed-rate"}, {"listed-loss": 2})
    again = await submit(user, cluster.cli("task", "show", task.id, "--spec").stdout)
    assert (await user.wait(again)).state is TaskState.SUCCEEDED
    federation = cluster.layout.process("federation")
    assert files_with(federation, task.id)
    for canary in (commit, "listed-", "busy_ms"):
        assert not files_with(federation, canary)
