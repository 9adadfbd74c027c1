"""Submission refuses the commands that would not span a gang, and only those."""

import re
import shlex
from functools import partial
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.errors import CallerError
from intertie.formats.specfile import parse_pipeline
from intertie.model.launchers import launch_options
from intertie.model.spec import Gang, RunSpec, TaskSpec, Variant, When
from intertie.sdk.calls.packing import pack
from intertie.sdk.gangs.commands import read_below
from intertie.sdk.gangs.launchers import check_launchers

ROOT = Path(__file__).parents[2]
GANG = Gang(nodes=2)
AUTOMATIC = {
    "accelerate launch x.py": ("--accelerate",),
    "accelerate launch --num_processes 4 -m x --config_file own.yaml": ("--accelerate",),
    "mpiexec -n 2 python x.py": ("--processes=2",),
    "/usr/bin/mpirun --mca a b --oversubscribe -np 3 ./a -f x 2>&1\n": ("--processes=3",),
    "mpiexec python -c 'a; b' -n 1": (),
}
SEPARATE = [
    "accelerate launch --num_processes=1 x.py",
    "accelerate launch --mixed_precision no --num-machines 1 x.py",
    "accelerate launch --config_file two_nodes.yaml x.py",
    "accelerate launch --num_machines 2 --machine_rank $NODE_RANK x.py",
    "python3 -m accelerate.commands.launch x.py",
    "mpiexec -n 1 python x.py",
    "mpiexec -n 2 --host localhost ./a",
    "mpiexec ./a\nmpiexec ./b",
    "cd src && A=1 /usr/bin/mpirun.openmpi ./a | tee log",
    "echo hi # it's a comment\nuv run deepspeed x.py",
    "torchrun \\\n --standalone x.py",
    "python -m torch.distributed.run --nnodes=1 x.py",
    "python /app/train.py",
    "accelerate env; python -m installed.train | tee log",
    "trl sft --config sft.yaml",
]
HARMLESS = [
    "torchrun --nnodes 16 x.py",
    "intertie-launch mpiexec -n 2 python x.py",
    "intertie-launch sh -c 'mpiexec ./a'",
    "pip install accelerate deepspeed; mpirun --version; accelerate env",
    "python x.py --strategy deepspeed --trainer.num_nodes 2",
    "python prepare.py && torchrun x.py",
    "python x.py --shard $INTERTIE_NODE_RANK",
    "hostname; nvidia-smi; for i in 1 2; do sleep 1; done",
    "python -m pip list; python -c 'import torch; print(torch.__version__)'",
    "bash /opt/start.sh",
    "accelerate launch --multi-gpu --num-machines=2 --machine-rank=$NODE_RANK x.py",
    "deepspeed --hostfile $INTERTIE_HOSTFILE --no_ssh --node_rank $NODE_RANK x.py",
    "# mpirun ./a\necho 'unbalanced",
    "sh run.sh",
]


def refusal(spec: TaskSpec, base: Path) -> str:
    try:
        pack(spec, base)
    except CallerError as exc:
        return f"{exc.message} {exc.remedy}"
    return ""


@pytest.mark.parametrize("script", SEPARATE + HARMLESS)
def test_commands_and_their_scripts_are_checked(tmp_path: Path, script: str) -> None:
    (tmp_path / "run.sh").write_text(script)
    (tmp_path / "start").write_text(f"#!/bin/bash\n{script}")
    for run in (
        RunSpec(command=(script,), shell=True),
        RunSpec(command=("bash", "-c", script)),
        RunSpec(command=("./run.sh",), workdir="."),
        RunSpec(command=("./start",), workdir="."),
    ):
        text = refusal(TaskSpec(run=run, gang=GANG), tmp_path)
        assert "gang.independent: true" in text if script in SEPARATE else not text
        assert not refusal(TaskSpec(run=run, gang=changed(GANG, independent=True)), tmp_path)
        assert not refusal(TaskSpec(run=run), tmp_path)


@pytest.mark.parametrize("script", AUTOMATIC)
def test_a_launcher_is_configured_only_as_the_command_of_a_gang(
    script: str, tmp_path: Path
) -> None:
    words = tuple(shlex.split(script))
    for run in (RunSpec(command=(script,), shell=True), RunSpec(command=words)):
        assert launch_options(run, 2) == AUTOMATIC[script]
        assert launch_options(run, 1) is None
        assert not refusal(TaskSpec(run=run, gang=GANG), tmp_path)
    assert refusal(TaskSpec(run=RunSpec(command=("sh", "-c", script)), gang=GANG), tmp_path)


@pytest.mark.parametrize(
    ("command", "source", "is_refused"),
    [
        ("python src/train.py", "print(1)", True),
        ("./src/train.py", "os.environ.get('WORLD_SIZE', 1)", True),
        ("python3 -u -m src.train", "Trainer(args=TrainingArguments())", True),
        ("python src/train.py", "'Start me with torchrun and $NODE_RANK.'  # NODE_RANK", True),
        ("python src/train.py", "env['MASTER_ADDR'] = 'localhost'; init_process_group()", True),
        ("python src/train.py", "from mpi4py import MPI", True),
        ("./src/binary", "", True),
        ("torchrun src/train.py", "os.environ['WORLD_SIZE']", False),
        ("RANK=$NODE_RANK WORLD_SIZE=2 python src/train.py", "os.environ['WORLD_SIZE']", False),
        ("python src/train.py", "L.Trainer(num_nodes=2); os.environ['LOCAL_RANK']", False),
        ("python src/train.py --config=src/two.yaml", "LightningCLI()", False),
        ("python src/train.py", "connect(os.environ['MASTER_ADDR'])", False),
        ("python src/train.py", "subprocess.run(['torchrun', 'worker.py'])", False),
        ("cd src; python train.py", "from peers import RANK", False),
        ("python -m src.train", "from . import peers", False),
        ("python $INTERTIE_WORK_DIR/src/train.py", "import src.peers", False),
    ],
)
def test_a_program_without_a_launcher_must_ask_for_its_rank(
    tmp_path: Path, command: str, source: str, is_refused: bool
) -> None:
    (tmp_path / "src").mkdir()
    (tmp_path / "src/train.py").write_text(source)
    (tmp_path / "src/peers.py").write_text("RANK = os.environ['INTERTIE_NODE_RANK']")
    (tmp_path / "src/two.yaml").write_text("trainer: {num_nodes: 2}")
    (tmp_path / "src/binary").write_bytes(b"\x7fELF\xff")
    spec = TaskSpec(run=RunSpec(command=(command,), shell=True, workdir="."), gang=GANG)
    assert bool(refusal(spec, tmp_path)) == is_refused


def test_an_accepted_gang_can_be_submitted_again_without_its_local_files(tmp_path: Path) -> None:
    (tmp_path / "train.py").write_text("os.environ['INTERTIE_NODE_RANK']")
    spec = TaskSpec(run=RunSpec(command=("python", "train.py"), workdir="."), gang=GANG)
    packed = pack(spec, tmp_path).spec
    (tmp_path / "train.py").unlink()
    assert not refusal(packed, tmp_path)


def test_the_refusal_of_a_variant_names_its_own_gang(tmp_path: Path) -> None:
    variants = (Variant(when=When(vendor=("amd",))), Variant(when=When(), gang=GANG))
    spec = TaskSpec(run=RunSpec(command=("python", "train.py"), variants=variants))
    with pytest.raises(CallerError) as caught:
        check_launchers(spec, partial(read_below, tmp_path))
    assert "run.variants[1].gang.independent" in caught.value.remedy


def test_the_gangs_of_the_examples_and_their_page_are_accepted() -> None:
    page = (ROOT / "docs/tasks/gangs.md").read_text()
    recipes = re.findall(r"^```yaml\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    tasks = [(text, ROOT / "examples/launchers") for text in recipes]
    tasks += [(path.read_text(), path.parent) for path in ROOT.glob("examples/*/*.yaml")]
    gangs = [(text, base) for text, base in tasks if "gang: {" in text and "run:" in text]
    assert len(gangs) > 10
    for text, base in gangs:
        for spec in parse_pipeline(text.encode()):
            check_launchers(spec, partial(read_below, base / spec.run.workdir))
