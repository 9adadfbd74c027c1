"""Submission warns about the launchers that would not span a gang, and only about those."""

import shlex
from pathlib import Path

import pytest

from intertie.model.launchers import launch_options
from intertie.model.spec import Gang, RunSpec, TaskSpec
from intertie.sdk.launchers import launcher_warnings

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
]
HARMLESS = [
    "torchrun --nnodes 16 x.py",
    "intertie-launch mpiexec -n 2 python x.py",
    "intertie-launch sh -c 'mpiexec ./a'",
    "pip install accelerate deepspeed; mpirun --version; accelerate env",
    "python x.py --strategy deepspeed",
    "accelerate launch --multi-gpu --num-machines=2 --machine-rank=$NODE_RANK x.py",
    "deepspeed --hostfile $INTERTIE_HOSTFILE --no_ssh --node_rank $NODE_RANK x.py",
    "# mpirun ./a\necho 'unbalanced",
    "sh run.sh",
]


@pytest.mark.parametrize("script", SEPARATE + HARMLESS)
def test_commands_and_their_scripts_are_checked(tmp_path: Path, script: str) -> None:
    (tmp_path / "run.sh").write_text(script)
    for run in (
        RunSpec(command=(script,), shell=True),
        RunSpec(command=("bash", "-c", script)),
        RunSpec(command=("./run.sh",), workdir="."),
    ):
        warnings = launcher_warnings(TaskSpec(run=run, gang=Gang(nodes=2)), tmp_path)
        assert len(warnings) == (script in SEPARATE)
        assert not launcher_warnings(TaskSpec(run=run), tmp_path)


@pytest.mark.parametrize("script", AUTOMATIC)
def test_a_launcher_is_configured_only_as_the_command_of_a_gang(script: str) -> None:
    gang = Gang(nodes=2)
    words = tuple(shlex.split(script))
    for run in (RunSpec(command=(script,), shell=True), RunSpec(command=words)):
        assert launch_options(run, 2) == AUTOMATIC[script]
        assert launch_options(run, 1) is None
        assert not launcher_warnings(TaskSpec(run=run, gang=gang), None)
    assert launcher_warnings(TaskSpec(run=RunSpec(command=("sh", "-c", script)), gang=gang), None)


@pytest.mark.parametrize(
    ("command", "source", "warns"),
    [
        ("python src/train.py", "os.environ.get('WORLD_SIZE', 1)", True),
        ("python3 -u -m src.train", "Trainer(args=TrainingArguments())", True),
        ("torchrun src/train.py", "os.environ['WORLD_SIZE']", False),
        ("RANK=$NODE_RANK WORLD_SIZE=2 python src/train.py", "os.environ['WORLD_SIZE']", False),
        ("python src/train.py", "L.Trainer(num_nodes=2); os.environ['LOCAL_RANK']", False),
        ("python src/train.py", "print(1)", False),
    ],
)
def test_plain_python_that_expects_a_launcher_gets_a_warning(
    tmp_path: Path, command: str, source: str, warns: bool
) -> None:
    (tmp_path / "src").mkdir()
    (tmp_path / "src/train.py").write_text(source)
    spec = TaskSpec(run=RunSpec(command=(command,), shell=True), gang=Gang(nodes=2))
    assert len(launcher_warnings(spec, tmp_path)) == warns
