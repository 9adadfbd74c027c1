"""A file gives the same result however an editor, a shell or a spreadsheet has saved it."""

import codecs
import json
from pathlib import Path

import pytest

from devcluster.plan import read_plan
from edge_agent.config import Config as AgentConfig
from intertie.base import text_input
from intertie.base.text_input import MAX_FILE_BYTES, read_lines, read_text
from intertie.errors import IntertieError, Reason
from intertie.formats.lending_file import load_lending
from intertie.formats.policy_file import load_policy
from intertie.formats.specfile import load_spec
from intertie.formats.tariff_file import parse_tariff
from intertie.sdk.digest_cache import DigestCache
from intertie.sdk.ignore import IGNORE_FILE
from intertie.sdk.metering.grants import read_keys
from intertie.sdk.workdir import list_directory
from serverlib.config import load

AGENT = """trust_domain = "t.test"
region = "eu"
node = "n1"
scheduler = "localhost:1"
state_dir = "/var/lib/agent"
identity_dir = "identity"
"""
SAVED = {
    "mark": lambda text: codecs.BOM_UTF8 + text.encode(),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "powershell": lambda text: codecs.BOM_UTF16_LE + text.replace("\n", "\r\n").encode("utf-16-le"),
    "big-endian": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "no final line end": lambda text: text.rstrip("\n").encode(),
}
READERS = {
    "task.yaml": ("name: 微调\nrun:\n  setup: |\n    a\n    b\n  command: [é]\n", load_spec),
    "task.json": ('{\n\t"run": {"command": ["é"]}\n}\n', load_spec),
    "lending.yaml": ("share: 0.5\nprojects: [vision, chem]\n", load_lending),
    "policy.yaml": ("description: é\nzones:\n  north: [NO, SE]\n", load_policy),
    "tariff.yaml": (
        "version: v1\ncurrency: EUR\nrates:\n  - {meter: cpu, price: 0.04}\n",
        lambda path: parse_tariff(path.read_bytes(), "tariff.yaml").to_fields(),
    ),
    "plan.toml": (
        (
            'federation = "west"\n[[region]]\nid = "west"\njurisdiction = "DE"\nplace = "Köln"\n'
            "coordinates = [50.0, 8.0]\nagents = 1\n"
        ),
        read_plan,
    ),
    "config.toml": (AGENT, lambda path: load(AgentConfig, file=path, environment={}).model_dump()),
    "grant.keys": (f"grant-key {'ab' * 32}\n", lambda path: repr(read_keys(path))),
}


@pytest.mark.parametrize("saved", SAVED)
@pytest.mark.parametrize("name", READERS)
def test_a_saved_file_gives_the_clean_result(name, saved, tmp_path):
    text, read = READERS[name]
    path = tmp_path / name
    path.write_text(text, encoding="utf-8")
    clean = read(path)
    path.write_bytes(SAVED[saved](text))
    assert read(path) == clean


@pytest.mark.parametrize("saved", SAVED)
def test_an_ignore_file_applies_however_it_was_saved(saved, tmp_path):
    (tmp_path / IGNORE_FILE).write_bytes(SAVED[saved]("秘密.txt\n*.log\n"))
    for name in ("秘密.txt", "a.log", "train.py"):
        (tmp_path / name).touch()
    with (
        DigestCache(tmp_path, "test") as cache,
        list_directory(tmp_path, "run.workdir", cache) as (_, listing),
    ):
        assert {ref.path for ref in listing} - {IGNORE_FILE} == {"train.py"}


@pytest.mark.parametrize("saved", SAVED)
def test_the_lines_of_a_large_export_are_whole(saved, tmp_path):
    lines = [f"{number} 微调 {'x' * (number % 997)}" for number in range(1_000)]
    (tmp_path / "feed").write_bytes(SAVED[saved]("\n".join(lines) + "\n"))
    assert [line.removesuffix("\r") for line in read_lines(tmp_path / "feed")] == lines


def test_another_encoding_is_refused_with_its_line(tmp_path):
    (tmp_path / "task.yaml").write_bytes("run: {command: [a]}\nname: 微调\n".encode("gbk"))
    with pytest.raises(IntertieError, match=r"task.yaml:2: byte 0x.. is not valid UTF-8.*Save"):
        load_spec(tmp_path / "task.yaml")


def test_an_endless_file_is_refused_without_claiming_a_size(monkeypatch):
    with pytest.raises(IntertieError, match=f"more than {MAX_FILE_BYTES} bytes") as caught:
        read_text(Path("/dev/zero"))
    assert caught.value.reason is Reason.TOO_LARGE
    monkeypatch.setattr(text_input, "MAX_LINE_CHARS", 1 << 20)
    with pytest.raises(IntertieError, match="more than 1048576 characters"):
        next(read_lines(Path("/dev/zero")))


@pytest.mark.parametrize("text", ["done 🎉", "a\x7fb", "a\x85b", "a\u2028 b", "/\\/", "k" * 2_000])
@pytest.mark.parametrize("escaped", [True, False])
def test_json_is_read_as_json(text, escaped, tmp_path):
    task = {"run": {"command": ["echo", text], "env": {"RATE": 1e-05}}}
    (tmp_path / "t.json").write_text(json.dumps(task, ensure_ascii=escaped), encoding="utf-8")
    run = load_spec(tmp_path / "t.json").run
    assert (run.command[1], run.env["RATE"]) == (text, "1e-05")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{\n"run": {"command": ["a"]},\n"arrai": 2}', "t.json:3: arrai: unknown field"),
        ('{\n"run": {"command": ["a"]},\n"run": {}}', "t.json:3: duplicate key 'run'"),
        ('{\n"run": {"command": [“a”]}}', "t.json:2: invalid JSON: .*LEFT DOUBLE QUOTATION"),
        ("[" * 100_000, "nested too deeply"),
        ("[" * 40 + "]" * 40, "nested more than 32"),
    ],
    ids=["field", "duplicate", "quotes", "very deep", "deep"],
)
def test_an_error_in_json_has_its_line(text, expected, tmp_path):
    (tmp_path / "t.json").write_text(text, encoding="utf-8")
    with pytest.raises(IntertieError, match=expected):
        load_spec(tmp_path / "t.json")


def test_an_error_in_a_configuration_has_its_line(tmp_path):
    (tmp_path / "c.toml").write_text(f"{AGENT}\n[capacity]\n# in GB?\ndisk_reserve = 500\n")
    with pytest.raises(IntertieError, match=r"c.toml:10: .*500 has no unit: write 500MiB"):
        load(AgentConfig, file=tmp_path / "c.toml", environment={})


def test_a_setting_that_is_text_keeps_what_looks_like_a_number(tmp_path):
    (tmp_path / "c.toml").write_text(AGENT)
    flags = ["node=2024", "identity_dir=1e3"]
    config = load(AgentConfig, file=tmp_path / "c.toml", flags=flags, environment={})
    assert (config.node, config.identity_dir) == ("2024", Path("1e3"))
