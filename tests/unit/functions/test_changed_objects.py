"""A worker sees what the script has changed inside the objects of a local module."""

import subprocess
import sys
from pathlib import Path

import pytest

SETTINGS = """
import dataclasses, logging, os, sqlite3, sys, threading, types
from os import environ

@dataclasses.dataclass
class Training:
    rate: float = 0.1
    layers: list = dataclasses.field(default_factory=list)
    inner: object = dataclasses.field(default_factory=lambda: types.SimpleNamespace(depth=1))

    def set_rate(self, rate): self.rate = rate

@dataclasses.dataclass(frozen=True)
class Frozen:
    tags: list

class Defaults:
    epochs = 1
    folds = [0]

    @classmethod
    def use(cls, epochs): cls.epochs = epochs

class Database:
    def __init__(self):
        self.lock, self.is_open, self.name, self.pid = threading.Lock(), False, "a", os.getpid()

    def open(self):
        self.connection = sqlite3.connect(":memory:")
        self.is_open = True

    def query(self):
        if not self.is_open:
            self.open()
        return self.connection.execute("select 9").fetchone()[0]

training, frozen, database = Training(), Frozen([]), Database()
SIZES = list(range(2))
SCALE = 1 / 2
REGISTRY, CONNECTIONS, RESULTS = {}, {}, []
log = logging.getLogger("settings")

def register(name, value): REGISTRY[name] = value
def override(target, **changes):
    for name, value in changes.items():
        setattr(target, name, value)
def configure(name, value): setattr(sys.modules[__name__], name, value)
def connect(name):
    found = CONNECTIONS.get(name) or sqlite3.connect(":memory:")
    CONNECTIONS[name] = found
def record(result): RESULTS.append(result)
def set_up_logging():
    log.handlers.clear()
    log.addHandler(logging.StreamHandler())
"""
MODEL = """
import os, settings
from settings import SIZES, Defaults, database, frozen, training

def state(training=training, SIZES=SIZES):
    defaults = Defaults.epochs, Defaults.folds
    own = database.pid == os.getpid(), database.query()
    return training, frozen, defaults, SIZES, settings.REGISTRY, database.name, own
"""
SCRIPT = """
import pathlib, model, settings
from settings import *
from intertie.functions.shipping import Shipment
{change}
pathlib.Path("call").write_bytes(Shipment().define(model.state, "f"))
print(model.state())
"""
WORKER = "import pathlib, pickle; print(pickle.loads(pathlib.Path('call').read_bytes())[0][0]())"


def python(directory: Path, *arguments: str) -> str:
    """Return the output of a new process, with its errors."""
    command = [sys.executable, "-B", *arguments]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def call_after(change: str, directory: Path) -> str:
    (directory / "settings.py").write_text(SETTINGS)
    (directory / "model.py").write_text(MODEL)
    (directory / "script.py").write_text(SCRIPT.format(change=change))
    return python(directory, "script.py")


@pytest.mark.parametrize(
    "change",
    [
        "training.rate = 77",
        "settings.training.inner.depth += 76",
        "training.layers.append(77)",
        "training.set_rate(77)",
        "setattr(training, 'rate', 77)",
        "override(training.inner, depth=77)",
        "override(target=Defaults, epochs=77)",
        "frozen.tags.append(77)",
        "Defaults.epochs = 77; Defaults.folds[0] = 2",
        "Defaults.use(77)",
        "SIZES.append(77)",
        "SIZES += [77]",
        "register('a', 77)",
        "database.name = 77",
        "def tune():\n    chosen = settings.training\n    chosen.rate = 77\ntune()",
    ],
)
def test_a_worker_has_the_local_result(change: str, tmp_path: Path) -> None:
    local = call_after(change, tmp_path)
    assert "77" in local
    assert python(tmp_path, "-c", WORKER) == local


def test_connections_logging_and_the_environment_stay_here(tmp_path: Path) -> None:
    change = "database.query(); connect('a'); set_up_logging(); environ['TOKEN'] = 'hunter2'"
    local = call_after(change, tmp_path)
    assert python(tmp_path, "-c", WORKER) == local
    assert b"hunter2" not in (tmp_path / "call").read_bytes()


def test_the_state_of_a_helper_does_not_change_the_definition(tmp_path: Path) -> None:
    """A worker constructs a class again for each new definition."""
    call_after("", tmp_path)
    unchanged = (tmp_path / "call").read_bytes()
    call_after("record(1); connect('a'); database.query()", tmp_path)
    assert (tmp_path / "call").read_bytes() == unchanged


def test_a_chosen_attribute_that_cannot_be_sent_is_refused(tmp_path: Path) -> None:
    output = call_after("database.connection = sqlite3.connect('other.db')", tmp_path)
    assert "settings.database.connection, which differs" in output


@pytest.mark.parametrize(
    ("change", "name"),
    [
        ("configure('SCALE', 2)", "SCALE"),
        ("saved = vars(settings); saved['SCALE'] = 2", "SCALE"),
        ("override(settings, training=Training(2))", "training"),
    ],
)
def test_a_variable_that_is_changed_without_its_name_is_an_error(
    change: str, name: str, tmp_path: Path
) -> None:
    call_after(change, tmp_path)
    assert f"than your process for settings.{name}. " in python(tmp_path, "-c", WORKER)


HOST = """
import os, sqlite3
PID = _PID = os.getpid()
SCALE = 1 / 2
CONNECTION = sqlite3.connect(":memory:")
"""
HOST_SCRIPT = """
import os, pathlib, sqlite3, host, intertie
from intertie.functions.shipping import Shipment

def values(): return host.PID == host._PID == os.getpid(), host.SCALE
state = values
{code}
pathlib.Path("call").write_bytes(Shipment().define(state, "f"))
"""


def state_on_worker(code: str, directory: Path) -> str:
    (directory / "host.py").write_text(HOST)
    (directory / "script.py").write_text(HOST_SCRIPT.format(code=code))
    assert not python(directory, "script.py")
    return python(directory, "-c", WORKER).strip()


@pytest.mark.parametrize(
    "code",
    [
        "# old: host.PID = 0",
        "usage = '''\nhost.PID = 0\n'''",
        "if not os.getpid(): host._PID = 0",
        "@intertie.function(cpu=1)\ndef other(): host.PID = 0",
        "@intertie.cls\nclass Other:\n    def reset(self): host.PID = 0",
        "def state():\n    host.CONNECTION = sqlite3.connect('a')\n    return values()",
        "def reset(): host.PID = 0\ndef state(): return values() or reset()",
        "@(lambda f: f)\ndef state():\n    if not os.getpid(): host.PID = 0\n    return values()",
        (
            "class A:\n    def make(self):\n        def reset(): host.PID = 0\n"
            "        return lambda: values() or reset()\nstate = A.make(None)"
        ),
    ],
)
def test_what_the_caller_does_not_run_leaves_a_worker_its_own_value(
    code: str, tmp_path: Path
) -> None:
    assert state_on_worker(code, tmp_path) == "(True, 0.5)"


@pytest.mark.parametrize(
    "code",
    [
        "def set_up(): host.SCALE = 2\n[set_up][0]()",
        "def set_up(): _, host.SCALE = 1, 2\n[set_up][0]()",
        "def set_up(): host.SCALE = 2\nset_up()\ndef state(): return values() or set_up()",
        (
            "class A:\n    def __init__(self): host.SCALE = 2\n[A][0]()\n"
            "class B:\n    def __init__(self): pass\ndef state(): return B() and values()"
        ),
        "def state(): host.SCALE = 2\n[state][0]()\ndef state(): return values()",
        "class tf: function = lambda f: f\n@tf.function\ndef run(): host.SCALE = 2\n[run][0]()",
    ],
)
def test_a_function_that_the_caller_may_have_run_sets_a_workers_value(
    code: str, tmp_path: Path
) -> None:
    assert state_on_worker(code, tmp_path) == "(True, 2)"
