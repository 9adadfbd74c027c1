"""What is sent to workers, and the errors for what cannot be sent."""

import importlib
import os
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from types import ModuleType
from typing import Any, TypedDict, assert_type

import numpy as np
import pytest
from numpy.typing import NDArray

import intertie
from intertie.errors import IntertieError, Reason
from intertie.functions.options import FunctionOptions
from intertie.functions.pool import WorkerPool
from intertie.functions.preflight import check_result_type
from intertie.functions.shipping import PYTHON_VERSION, Shipment
from intertie.functions.task_files import TaskFiles

PROJECT = {
    ".gitignore": "*_keys.py\n*.key\nweights/",
    "used_pkg/__init__.py": "import numpy, json\ndef f():\n    import used_helper, top_keys",
    "used_pkg/table.csv": "",
    "used_pkg/api_keys.py": "",
    "used_pkg/.env": "",
    "used_helper.py": "",
    "top_keys.py": "",
    "unused_settings.py": "",
    "datasets/patients.csv": "",
    "conf/a.yaml": "",
    "conf/tls.key": "",
    "weights/model.pt": "",
}
CODE = {"used_pkg/__init__.py", "used_helper.py"}


@pytest.fixture
def importer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Return a function of a script in `PROJECT`."""
    for name, text in PROJECT.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "used_pkg/loop").symlink_to(".")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    scope: dict[str, Any] = {"__name__": "__main__"}
    exec("def f():\n    import used_pkg, not_installed, datasets", scope)
    function: Callable[[], None] = scope["f"]
    return function


def test_imports_send_only_code_that_is_not_ignored(
    importer: Callable[[], None], caplog: pytest.LogCaptureFixture
) -> None:
    function = intertie.function(importer)
    assert set(function.files()) == CODE
    assert "(ignored): top_keys.py, used_pkg/api_keys.py. " in caplog.text
    Path(".intertieignore").write_text("*_keys.py\nused_helper.py")
    assert function.files() == ["used_pkg/__init__.py"]
    assert caplog.text.count("(not code): used_pkg/table.csv. ") == 1


@pytest.mark.parametrize(
    ("pattern", "added"),
    [
        ("conf", "conf/a.yaml"),
        ("conf/*", "conf/a.yaml"),
        ("conf/tls.key", "conf/tls.key"),
        ("weights/", "weights/model.pt"),
        (Path("top_keys.py"), "top_keys.py"),
    ],
)
def test_include_overrides_ignore_files_only_for_an_exact_path(
    importer: Callable[[], None], pattern: object, added: str
) -> None:
    assert set(intertie.function(importer, include=[pattern]).files()) == {*CODE, added}


def test_an_include_that_cannot_be_sent_is_refused(importer: Callable[[], None]) -> None:
    os.truncate("weights/model.pt", 100 << 30)
    for pattern, text in [("cnf", "matches no"), ("*/*.key", "exact path"), ("weights", "256 MiB")]:
        with pytest.raises(IntertieError, match=text):
            intertie.function(importer, include=pattern).remote()


HELPER = """
RATE = 1
CONFIG = {"a": -1}
SCALE = 1 / 2
filled = []
filled.append(1)
def values(): return RATE, CONFIG, SCALE, filled
"""


@pytest.fixture
def helper(importer: Callable[[], None]) -> Iterator[ModuleType]:
    Path("used_helper.py").write_text(HELPER)
    yield importlib.import_module("used_helper")
    del sys.modules["used_helper"]


def on_worker(*pickles: bytes) -> str:
    """Load pickles in a new process, and return what `HELPER` then has."""
    code = f"import pickle, used_helper\nfor data in {pickles!r}: pickle.loads(data)\n"
    code += "print(used_helper.values())"
    return subprocess.check_output([sys.executable, "-B", "-c", code], text=True).strip()


def run_as_script(source: str, monkeypatch: pytest.MonkeyPatch) -> None:
    path = Path("script.py").absolute()
    path.write_text(source)
    script = ModuleType("__main__")
    script.__file__ = str(path)
    exec(source, vars(script))
    monkeypatch.setitem(sys.modules, "__main__", script)


def test_workers_get_the_variables_that_the_caller_has_changed(helper: Any) -> None:
    shipment = Shipment()
    helper.RATE = 2
    helper.CONFIG["a"] = 3
    first = shipment.define(helper.values, "f")
    assert on_worker(first) == "(2, {'a': 3}, 0.5, [1])"
    helper.RATE = 1
    assert on_worker(first, shipment.define(helper.values, "f")) == str(helper.values())


def test_the_module_of_an_argument_gets_its_variables_too(helper: Any) -> None:
    shipment = Shipment()
    helper.RATE = 2
    pickles = shipment.define(len, "f"), shipment.dumps(helper.values, "arguments")
    assert on_worker(*pickles) == str(helper.values())


def test_a_computed_variable_is_sent_if_the_script_assigns_it(
    helper: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_as_script("import used_helper as settings\nsettings.SCALE *= 4\n", monkeypatch)
    assert on_worker(Shipment().define(helper.values, "f")) == "(1, {'a': -1}, 2.0, [1])"


def test_a_computed_variable_is_sent_if_a_calling_function_assigns_it(helper: Any) -> None:
    def call() -> bytes:
        return Shipment().define(helper.values, "f")

    helper.SCALE = 6
    assert on_worker(call()) == "(1, {'a': -1}, 6, [1])"


SET_UP = """
import functools, used_helper

def assign(): used_helper.SCALE = 6
def indirectly(): assign()
def after_import():
    from used_helper import set_scale as change
    change(6)

@functools.cache
def once(): assign()

class Settings:
    def apply(self):
        import used_helper as target
        target.SCALE = 6

settings = Settings()
"""
SCALE_SETTER = "def set_scale(value):\n    global SCALE\n    SCALE = value\n"


@pytest.fixture
def set_up(helper: Any) -> Iterator[None]:
    Path("used_helper.py").write_text(HELPER + SCALE_SETTER)
    Path("set_up.py").write_text(SET_UP)
    importlib.invalidate_caches()
    importlib.reload(helper)
    yield
    sys.modules.pop("set_up", None)


@pytest.mark.usefixtures("set_up")
@pytest.mark.parametrize(
    "call",
    [
        *("assign()", "indirectly()", "after_import()", "once()"),
        *("Settings().apply()", "settings.apply()", "used_helper.set_scale(6)"),
    ],
)
def test_a_computed_variable_is_sent_if_a_function_has_assigned_it_and_returned(
    helper: Any, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    run_as_script(f"from set_up import *\n{call}\n", monkeypatch)
    assert on_worker(Shipment().define(helper.values, "f")) == "(1, {'a': -1}, 6, [1])"


@pytest.mark.usefixtures("set_up")
def test_a_worker_keeps_what_its_own_import_sets_up(
    helper: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = f"{HELPER}{SCALE_SETTER}import os\nset_scale(os.getpid() == {os.getpid()})\n"
    Path("used_helper.py").write_text(source)
    assert importlib.reload(helper).SCALE is True
    run_as_script("import used_helper\ndef on_worker(): used_helper.set_scale(2)\n", monkeypatch)
    assert on_worker(Shipment().define(helper.values, "f")) == "(1, {'a': -1}, False, [1])"


def test_a_computed_container_is_sent_if_the_script_calls_its_method(
    helper: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_as_script("import used_helper\nused_helper.filled.append(2)\n", monkeypatch)
    assert on_worker(Shipment().define(helper.values, "f")) == "(1, {'a': -1}, 0.5, [1, 2])"


UNNAMED_WRITES = [
    "setattr(h, name, 6)",
    "vars(h).update({name: 6})",
    "h.__dict__[name] = 6",
    "h.configure(**{name: 6})",
]


def write_without_name(helper: Any, name: str, write: str, monkeypatch: pytest.MonkeyPatch) -> None:
    configure = "def configure(**changes): globals().update(changes)\n"
    Path("used_helper.py").write_text(f"{HELPER}{configure}KINDS = set('abcdef')\n")
    importlib.reload(helper)
    run_as_script(f"import used_helper as h\nname = {name!r}\n{write}\n", monkeypatch)


@pytest.mark.parametrize("write", UNNAMED_WRITES)
def test_a_computed_variable_that_is_changed_without_its_name_is_an_error(
    helper: Any, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], write: str
) -> None:
    write_without_name(helper, "SCALE", write, monkeypatch)
    with pytest.raises(subprocess.CalledProcessError):
        on_worker(Shipment().define(helper.values, "f"))
    assert "than your process for used_helper.SCALE. " in capfd.readouterr().err


@pytest.mark.parametrize("write", UNNAMED_WRITES)
def test_a_literal_variable_may_be_changed_without_its_name(
    helper: Any, monkeypatch: pytest.MonkeyPatch, write: str
) -> None:
    write_without_name(helper, "RATE", write, monkeypatch)
    assert on_worker(Shipment().define(helper.values, "f")) == "(6, {'a': -1}, 0.5, [1])"


def test_a_changed_variable_that_cannot_be_sent_is_refused(helper: Any) -> None:
    helper.RATE = threading.Lock()
    with pytest.raises(IntertieError, match=r"used_helper\.RATE"):
        Shipment().define(helper.values, "f")


LAZY_HELPER = """
import sqlite3
conn = None
is_open = False
def values():
    global conn, is_open
    if not is_open:
        conn, is_open = sqlite3.connect(":memory:"), True
    return conn.execute("select 3 * 3").fetchone()[0]
"""
SETTER = "def use(path):\n    global conn\n    conn = sqlite3.connect(path)\n"


@pytest.mark.parametrize("start", ["conn = None", ""])
def test_a_worker_opens_its_own_lazy_connection(helper: Any, start: str) -> None:
    Path("used_helper.py").write_text(LAZY_HELPER.replace("conn = None", start))
    importlib.reload(helper)
    helper.values()
    with closing(helper.conn):
        assert on_worker(Shipment().define(helper.values, "f")) == "9"


@pytest.mark.parametrize(
    ("setter", "statement"), [(SETTER, "h.use('a.db')"), ("", "h.conn = h.sqlite3.connect('a.db')")]
)
def test_a_connection_that_the_caller_has_chosen_is_refused(
    helper: Any, monkeypatch: pytest.MonkeyPatch, setter: str, statement: str
) -> None:
    Path("used_helper.py").write_text(LAZY_HELPER + setter)
    importlib.reload(helper)
    run_as_script(f"import used_helper as h\n{statement}\n", monkeypatch)
    with closing(helper.conn), pytest.raises(IntertieError, match=r"used_helper\.conn"):
        Shipment().define(helper.values, "f")


def test_an_edited_file_is_reported_and_counts_as_no_assignment(
    helper: Any, caplog: pytest.LogCaptureFixture
) -> None:
    shipment = Shipment()
    shipment.define(helper.values, "f")
    Path("used_helper.py").write_text(HELPER.replace("RATE = 1", "RATE = 70"))
    assert on_worker(shipment.define(helper.values, "f")).startswith("(70, ")
    assert "used_helper.py has changed" in caplog.text


def test_a_reloaded_file_is_not_reported(helper: Any, caplog: pytest.LogCaptureFixture) -> None:
    shipment = Shipment()
    before = shipment.define(helper.values, "f")
    Path("used_helper.py").write_text(HELPER.replace("RATE = 1", "RATE = 70"))
    importlib.reload(helper)
    assert shipment.define(helper.values, "f") == before
    assert "used_helper" not in caplog.text


@pytest.mark.parametrize(
    ("source", "text"),
    [
        ("def f() -> Model: ...", "return type __main__.Model cannot be returned"),
        ("def f(x: 'unknown' = 0) -> 'dict[str, Model | None]': ...", "return type"),
        ("def f() -> typing.Iterator[Model]: yield", "return type"),
        ("def f(): return [other.remote(x) for x in 'ab']", r"other.remote.*Use .local"),
        ("def f(): return instance.predict.remote()", "Construct it inside the function"),
    ],
)
def test_a_call_that_must_fail_is_refused_before_it_is_submitted(source: str, text: str) -> None:
    scope: dict[str, Any] = {"__name__": "__main__", "other": intertie.function(len)}
    exec(f"import typing\nclass Model: ...\n{source}", scope)
    scope["instance"] = intertie.cls(scope["Model"])()
    with pytest.raises(IntertieError, match=text):
        intertie.function(scope["f"]).remote()


def test_annotations_that_a_supported_result_can_have_are_accepted() -> None:
    class Scores(TypedDict):
        best: float

    def function() -> None: ...

    for annotation in (None, Any, object, Path, Scores, Sequence[int], NDArray[np.int8], "pd.X"):
        function.__annotations__["return"] = annotation
        check_result_type("function", function)


def test_large_arrays_in_any_order_can_be_sent() -> None:
    array = np.arange(100_000).reshape(100, 1_000).T
    np.testing.assert_array_equal(pickle.loads(Shipment().dumps(array, "array"))[0], array)


def test_bad_arguments_fail_before_anything_is_submitted() -> None:
    size = intertie.function(len)
    bad: Any = threading.Lock()
    with pytest.raises(IntertieError, match=r"arguments of len: cannot pickle '_thread\.lock'"):
        size.remote(bad)
    with pytest.raises(IntertieError, match="size limit is 256 MiB") as caught:
        size.spawn(bytes(1 << 30))
    assert caught.value.reason is Reason.TOO_LARGE


def test_a_function_keeps_its_signature() -> None:
    @intertie.function(cpu=1)
    def double(x: int) -> int:
        return 2 * x

    assert assert_type(double.local(2), int) == 4


def test_options_become_task_fields() -> None:
    given = {"accelerators": "H100:1", "requirements": ["torch"], "within": ["EU"], "timeout": "1m"}
    options = FunctionOptions("<lambda>", {**given, "run": {"network": "none"}})
    spec = options.spec
    assert (spec.name, spec.run.network, options.timeout_s) == ("lambda", "none", 60)
    assert (spec.resources.accelerators.model, spec.residency.within) == (("H100",), ("EU",))
    assert spec.run.python is not None
    assert (spec.run.python.requirements, spec.run.python.version) == (("torch",), PYTHON_VERSION)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"max_workers": 0}, "max_workers: must be an integer of at least 1"),
        ({"timeout": -1}, "timeout"),
        ({"timeout": [1]}, "timeout"),
        ({"results": "json"}, "results"),
        ({"gang": {"nodes": 2}}, "gang: is not available"),
        ({"gpu": "A100"}, 'accelerators="A100:1"'),
        ({"num_gpus": 2}, '"count": 2'),
        ({"include": [1]}, "include: must be a list"),
        ({"placment": {}}, "did you mean placement"),
        ({"cpu": 1, "resources": {"cpu": 2}}, "cannot be combined"),
    ],
)
def test_a_bad_option_is_named(options: dict[str, Any], text: str) -> None:
    with pytest.raises(IntertieError, match=text):
        intertie.function(**options)(len)


@pytest.mark.usefixtures("importer")
@pytest.mark.parametrize(
    "given",
    [
        {"data": [{"name": "conf", "uri": "file:conf"}]},
        {"model_weights": [{"name": "conf", "uri": "file:conf/a.yaml"}]},
        {"run": {"workdir": "."}},
    ],
)
def test_an_edit_changes_the_version_of_a_workers_files(given: dict[str, Any]) -> None:
    options = FunctionOptions("f", given)
    files = TaskFiles(options.spec, options.base)
    first = files.versions()
    Path("weights/model.pt").write_text("ignored by git")
    assert files.versions() == first
    Path("conf/a.yaml").write_text("new")
    second = files.versions()
    assert second != first
    Path("conf/a.yaml").unlink()
    assert files.versions() != second


@pytest.mark.parametrize(
    ("uri", "warnings"),
    [
        ("s3://bucket/corpus", 1),
        ("hf://owner/model@main", 1),
        (f"hf://owner/model@{'a' * 40}/config.json", 0),
        (f"https://example.org/a#sha256={'a' * 64}", 0),
        ("volume:corpus", 0),
    ],
)
def test_repeated_calls_warn_once_about_a_remote_input_that_can_change(
    caplog: pytest.LogCaptureFixture, uri: str, warnings: int
) -> None:
    pool = WorkerPool(FunctionOptions("f", {"data": [{"name": "corpus", "uri": uri}]}))
    for _ in range(3):
        pool.check_task_files()
    assert caplog.text.count("do not see changes in input corpus") == warnings
