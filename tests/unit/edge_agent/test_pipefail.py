"""A failure within a pipe fails the scripts of a task, in each shell that can do that."""

import shutil
import subprocess
from pathlib import Path

import pytest

from edge_agent.drivers.environment import task_argv
from edge_agent.node_disk.steps import Image
from edge_agent.sandbox.shell import with_pipe_checks
from intertie.model.spec import RunSpec

CRASH = "(exit 7) | tee log"
CORRECT = [
    "if seq 1 200000 | grep -q 5; then echo found; else echo missing; fi",
    "seq 1 50000 | sort -n | head -3",
    "yes | head -1 && echo next; echo $?",
    "echo {1..3} $0 | cat",
    f"if {CRASH}; then echo yes; else echo no; fi",
    f"while {CRASH}; do echo once; break; done",
    f"{CRASH} || echo fallback",
    f"{CRASH} && echo yes || echo no",
    f"! {CRASH}",
    f"{{ {CRASH}; }} || echo fallback",
    f"f() {{ {CRASH}; }}; if f; then echo yes; else echo no; fi",
    f"f() {{ {CRASH} && echo next; }}; f || echo fallback",
    f"set +e; {CRASH}; echo $?; true | (exit 3); echo $?",
    f"{CRASH} & wait $!",
    "true | false && echo next; echo $?",
    "true | true && false && echo next; echo $?",
    "true | (exit 3); echo continued",
    'echo "$(yes | head -1)" `echo a | cat` $((1 | 2)) "|" \'|\' \\| ${x:-a|b} | cat # it\'s | a',
    "cat <<E | cat\na | b\nE\ncat <<-'E' |\n\tit's | c\n\tE\ncat",
    "case b in a|b) echo b | cat;; (*) echo other | cat; esac",
    "echo $(case a in a) echo a | cat;; esac) | cat",
    "set -u; seq 3 | while read n; do echo $n | cat; done >&1 | cat",
    "trap 'echo end $?' EXIT; (yes | head -1)",
    "echo a |\n  # a comment\n  cat \\\n  - && # another\n  echo done | cat",
    "echo 'unfinished | cat",
]
CORRECT_IN_BASH = [
    "set -o pipefail; yes | head -1; echo $?",
    f"set +o pipefail; {CRASH}",
    f"{CRASH}; echo ${{PIPESTATUS[0]}}",
    "[[ a =~ (a|b) ]] && echo a | cat; echo ${BASH_REMATCH[1]}",
    "a=(x 'y|z'); for ((i = 0; i < 2; i++)); do cat <(echo ${a[i]} | cat) |& cat; done",
    "function f { echo a | cat; }; export -f f; bash -c f",
    "trap 'echo error' ERR; true | false; echo $?",
    "echo a | cat\necho $LINENO $'\\'|' | cat",
]
FAILING_AT_THE_END = [
    f"yes | head -1; {CRASH}",
    f"{CRASH} | head -1",
    f"cd . && {CRASH} && yes | head -1",
    f"false || {CRASH}",
    f"({CRASH})",
    f"if yes | grep -q y; then {CRASH}; fi",
    f"for n in 1 2; do {CRASH}; done",
    f"case a in a|b) {CRASH};; esac",
    f"{{ {CRASH}; }} 2>&1 | cat",
    "sh <<E 2>&1 | tee log\nexit 7\nE",
]
FAILING_IN_THE_MIDDLE = [
    f"{CRASH}; yes | head -1",
    f"f() {{ {CRASH}; echo continued; }}; f",
    f"{CRASH} && echo continued",
    f"set +e; set -e; a=(1 2); [[ a =~ a|b ]]; echo $(echo ')') $((1 << 2)); {CRASH}",
]


def outcome(argv: tuple[str, ...], directory: Path) -> tuple[int, str]:
    done = subprocess.run(argv, cwd=directory, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout


def execute(run: RunSpec, directory: Path) -> subprocess.CompletedProcess[str]:
    argv = task_argv(run, venv=str(directory / "venv") if run.setup else "")
    return subprocess.run(argv, cwd=directory, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "run",
    [
        RunSpec(shell=True, command=(CRASH,)),
        RunSpec(shell=True, command=(f"# a comment\ntrue\n{CRASH}\necho continued",)),
        RunSpec(setup=f"{CRASH}\ntrue", command=("echo", "continued")),
        RunSpec(command=("sh", "-c", CRASH)),
        RunSpec(command=("/bin/sh", "-ec", f"{CRASH}; echo continued")),
        RunSpec(command=("bash", "-o", "nounset", "-c", CRASH)),
        RunSpec(entrypoint=("bash", "-c"), command=(CRASH,)),
        RunSpec(entrypoint=("env",), command=("sh", "-c", CRASH)),
    ],
)
def test_a_failure_in_a_pipe_is_the_exit_code(run: RunSpec, tmp_path: Path) -> None:
    done = execute(run, tmp_path)
    assert (done.returncode, done.stdout) == (7, "")


@pytest.mark.parametrize("shell", ["bash", "sh", "dash", "busybox sh"])
@pytest.mark.parametrize("option", ["-c", "-ec"])
def test_correct_scripts_run_as_in_a_plain_shell(shell: str, option: str, tmp_path: Path) -> None:
    words = shell.split()
    if not shutil.which(words[0]):
        pytest.skip(f"needs {shell}")
    for script in CORRECT + (CORRECT_IN_BASH if shell == "bash" else []):
        plain = (*words, option, script)
        checked = task_argv(RunSpec(command=plain))
        if shell == "busybox sh":
            checked = (*words, option, with_pipe_checks(script, is_bash=False))
        assert outcome(checked, tmp_path) == outcome(plain, tmp_path), script


@pytest.mark.parametrize("script", FAILING_AT_THE_END + FAILING_IN_THE_MIDDLE)
def test_a_crash_stops_a_script(script: str, tmp_path: Path) -> None:
    done = execute(RunSpec(shell=True, command=(f"{script}\necho continued",)), tmp_path)
    assert done.returncode == 7
    assert "continued" not in done.stdout


@pytest.mark.parametrize("script", FAILING_AT_THE_END)
def test_a_crash_in_the_last_statement_counts_without_errexit(script: str, tmp_path: Path) -> None:
    assert execute(RunSpec(command=("sh", "-c", script)), tmp_path).returncode == 7


def test_the_exit_trap_of_a_script_sees_a_crash(tmp_path: Path) -> None:
    done = execute(RunSpec(shell=True, command=(f"trap 'echo $? >&2' EXIT; {CRASH}; :",)), tmp_path)
    assert (done.returncode, done.stderr) == (7, "7\n")


def test_a_trace_does_not_show_the_checks(tmp_path: Path) -> None:
    done = execute(RunSpec(command=("bash", "-xc", "true | true && true | true; true")), tmp_path)
    assert done.stderr == "+ true\n" * 5


@pytest.mark.skipif(not shutil.which("busybox"), reason="needs BusyBox")
@pytest.mark.parametrize("script", [CRASH, f"{CRASH}\ntrue", f"cd . && {CRASH} && true"])
def test_busybox_fails_a_pipe_too(script: str, tmp_path: Path) -> None:
    argv = ("busybox", "sh", "-ec", with_pipe_checks(script, is_bash=False))
    assert subprocess.run(argv, cwd=tmp_path, check=False).returncode == 7


@pytest.mark.skipif(not shutil.which("dash"), reason="needs dash")
def test_a_shell_without_the_option_still_runs_the_script(tmp_path: Path) -> None:
    done = execute(RunSpec(command=("dash", "-ec", "echo a | tr a b")), tmp_path)
    assert (done.returncode, done.stdout, done.stderr) == (0, "b\n", "")


def test_a_script_for_sh_keeps_its_arguments_and_its_output(tmp_path: Path) -> None:
    command = ("sh", "-c", r'echo -n "$0\t$1" | cat', "name", "first")
    expected = subprocess.check_output(command, text=True)
    assert execute(RunSpec(command=command), tmp_path).stdout == expected


def test_arguments_of_other_programs_and_the_command_of_an_image_are_unchanged() -> None:
    command = ("lint", "--dialect", "sh", "-c", CRASH)
    assert task_argv(RunSpec(command=command)) == command
    image = Image(digest="d", rootfs=("/",), command=("sh", "-c", CRASH))
    assert task_argv(RunSpec(), image) == image.command
