"""`intertie server agent classify`: precedence of the rules, operators' rules, and bad input."""

import json
import random
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from bench.datasets import describe_missing
from intertie.errors import IntertieError
from servercli.serve import agent
from serverlib.logscan.reader import BLOCK_BYTES, excerpt
from serverlib.logscan.rules import load_rules
from serverlib.logscan.scan import scan
from tests.support.failure_logs import SAMPLE, accepted_classes, read_labelled

OOM = "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 2.00 GiB\n"
RESET = "RuntimeError: [gloo/transport/tcp/pair.cc:534] Connection closed by peer [10.0.0.2]:1\n"
STEPS = "".join(f"step {n} loss 0.5\n" for n in range(3))
NO_LIBRARY = "libcudnn.so.8: cannot open shared object file: No such file or directory\n"
NOT_A_FAILURE = (
    "W bfc_allocator.cc:245] Allocator (GPU_0_bfc) ran out of memory trying to allocate 2.1GiB "
    "with freed_by_count=0. The caller indicates that this is not a failure\n"
)
BAR = " 16%|#   | 73/457 [13:43<68:36, 6.4s/it, loss=0.{}]\n"


def classify(log: str | bytes, *options: str) -> dict[str, Any]:
    done = CliRunner().invoke(
        agent, ["classify", "-", "-o", "json", *options], input=log, catch_exceptions=False
    )
    result: dict[str, Any] = json.loads(done.stdout)
    return result


@pytest.mark.parametrize(
    ("log", "expected", "evidence"),
    [
        (RESET + OOM, "OOM_DEVICE", "Tried to allocate"),
        ("RuntimeError: boom\n" + RESET, "USER", "boom"),
        (RESET + "AttributeError: 'NoneType' has no attribute 'close'\n", "COMMUNICATION", "peer"),
        (RESET + "failed (exitcode: -9) local_rank: 1\n", "OOM_HOST", "exitcode"),
        (OOM + "During handling of the above exception:\nKeyError: 1\n", "OOM_DEVICE", "CUDA"),
        (OOM + STEPS + "KeyError: 'lr'\n", "USER", "KeyError"),
        (OOM + STEPS, "UNKNOWN", ""),
        (OOM + "".join(map(BAR.format, range(8))), "OOM_DEVICE", "CUDA"),
        ("WARNING: No space left on device, retrying\nNameError: x\n", "USER", "NameError"),
        (
            '  File "t.py", line 3, in f\n    log(errors["uncorrectable ECC error"])\nKeyError: 1',
            *("USER", "KeyError"),
        ),
        ("| Volatile Uncorr. ECC |\nexport HCCL_CONNECT_TIMEOUT=900\n", "UNKNOWN", ""),
        ("\x1b[31m1%\r2%\rOSError: [Errno 116] Stale file\x1b[0m handle\n", "IO", "file handle"),
        ("*** JOB 1 ON n1 CANCELLED AT 12:00 DUE TO PREEMPTION ***\n" + RESET, "RECLAIM", "JOB"),
        ("    Reason:       OOMKilled\n", "OOM_HOST", "OOMKilled"),
        ("OOM when allocating tensor on /device:CPU:0 by allocator cpu\n", "OOM_HOST", "cpu"),
        ("ValueError: The model's max seq len (9) is larger than the maximum", "OOM_DEVICE", "9"),
        ("RuntimeError: HCCL allreduce error\n", "COMMUNICATION", "allreduce"),
        ("RuntimeError: connect() timed out.\n", "COMMUNICATION", "connect"),
        ("RuntimeError: expected 3D input\n" + RESET, "USER", "3D input"),
        ("ValueError: unknown taxid: 63\n", "USER", "taxid"),
        ("AttributeError: module 'x' has no attribute 'GPU_IS_LOST'\n", "USER", "GPU_IS_LOST"),
        ("Xid (PCI:0:1:0): 109, timeout\nXid (PCI:0:1:0): 31, pid=1\n", "USER", "31"),
        (NO_LIBRARY + "RuntimeError: got torch.cuda.FloatTensor\n", "USER", "FloatTensor"),
        (NO_LIBRARY, "ENVIRONMENT", "libcudnn"),
        (f"OSError: /{'x' * 200}/{NO_LIBRARY}KeyError: 1\n", "ENVIRONMENT", "OSError"),
        (f"ImportError: {NO_LIBRARY}KeyError: 1\n", "ENVIRONMENT", "libcudnn"),
        (NOT_A_FAILURE, "UNKNOWN", ""),
        (NOT_A_FAILURE + "KeyError: 1\n", "USER", "KeyError"),
        ("SignalException: Process 7 got signal: 1\n", "RECLAIM", "signal"),
        ('  File "distributed_c10d.py", line 9, in barrier\n', "COMMUNICATION", "barrier"),
        ('  File "distributed_c10d.py", line 9, in barrier\nKeyError: 1\n', "USER", "KeyError"),
        ("Epoch 3 train error: 0.12\n", "UNKNOWN", ""),
        ("x" * 100_000 + OOM.strip() + "y" * 100_000, "OOM_DEVICE", "CUDA out of memory"),
    ],
    ids=lambda value: value[:20],
)
def test_the_root_cause_is_chosen(log: str, expected: str, evidence: str) -> None:
    result = classify(log)
    assert result["class"] == expected
    assert evidence in result["evidence"]
    assert len(result["evidence"]) <= 300
    assert result["action"]


@pytest.mark.parametrize(
    ("log", "code", "expected"),
    [
        (OOM, 0, "UNKNOWN"),
        (OOM, 137, "OOM_DEVICE"),
        ("hello", 137, "OOM_HOST"),
        ("hello", 2, "USER"),
        ("hello", -11, "USER"),
        ("hello", 143, "UNKNOWN"),
    ],
)
def test_the_exit_code_decides_when_the_log_does_not(log: str, code: int, expected: str) -> None:
    assert classify(log, f"--exit-code={code}")["class"] == expected


def test_a_port_in_use_is_not_a_symptom_of_another_rank() -> None:
    log = "DistNetworkError: The server socket has failed to listen. port: 1, name: EADDRINUSE"
    found = scan(log, load_rules())
    assert found is not None
    assert "port" in found.diagnosis.summary
    assert not found.diagnosis.is_symptom


def test_a_binary_or_empty_log_has_no_finding() -> None:
    assert classify(random.Random(0).randbytes(1 << 20))["class"] == "UNKNOWN"
    assert classify(b"")["confidence"] == 0


def test_long_runs_of_one_character_do_not_cause_backtracking() -> None:
    assert classify("-" * 200_000 + "cudaMalloc" * 10_000)["class"] == "UNKNOWN"


def test_the_cause_in_the_middle_of_a_long_log_survives_a_flood_of_later_errors() -> None:
    quiet, flood = b"x" * BLOCK_BYTES, RESET.encode() * (BLOCK_BYTES // len(RESET))
    text = excerpt([*[quiet] * 100, OOM.encode(), *[flood] * 1_000])
    assert len(text) < 8 * BLOCK_BYTES
    assert OOM in text


def test_an_operator_adds_rules(tmp_path: Path) -> None:
    path = tmp_path / "rules.toml"
    rule = '[[rule]]\nclass = "IO"\nconfidence = 0.9\naction = "call us"\npatterns = "WEKA \\\\S+"'
    path.write_text(rule)
    result = classify("OSError: weka E17\n", "--rules", str(path))
    assert (result["class"], result["advice"]) == ("IO", "call us")
    for old, new, problem in [("IO", "DISK", "not one of"), ("WEKA", "(", "regular expression")]:
        path.write_text(rule.replace(old, new))
        with pytest.raises(IntertieError, match=problem):
            load_rules(str(path))


@pytest.mark.skipif(not SAMPLE.exists(), reason=describe_missing(SAMPLE))
def test_real_logs_get_the_right_class() -> None:
    rules, right = load_rules(), []
    for label, text in read_labelled(SAMPLE):
        found = scan(text, rules)
        name = found.rule.class_name if found else "UNKNOWN"
        assert (label, name) != ("user_code", "HARDWARE")
        right.append(name in accepted_classes(label))
    assert sum(right) >= 0.95 * len(right)
