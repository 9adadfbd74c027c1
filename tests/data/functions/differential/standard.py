"""Cases that need only the standard library. The file is a script, a module or a notebook."""

import asyncio
import collections
import dataclasses
import datetime as dt
import functools
import importlib
import inspect
import itertools
import multiprocessing
import pickle
import pkgutil
import subprocess
import urllib.error
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from zoneinfo import ZoneInfo

import helper
from compare import OPTIONS, case, main, remote, scenario

import intertie

FACTOR = 1
MODEL = None


@dataclasses.dataclass
class Row:
    n: int

    def __post_init__(self):
        self.twice = 2 * self.n


class LimitError(Exception):
    pass


def make_row(n):
    return Row(n * n)


def load(name):
    global MODEL
    MODEL = name


def predict(n):
    return MODEL * n


@functools.cache
def cached(n):
    return -n


def edit_helper(source):
    Path("helper.py").write_text(source)
    importlib.invalidate_caches()
    importlib.reload(helper)


@case
def containers():
    return {(1, 2): [b"a", {3}, None]}, collections.deque([1], 5), 2**80, float("nan")


@case
def dates():
    return dt.date(2030, 1, 2), dt.time(1, 2, tzinfo=dt.UTC), dt.timedelta(-1, 2)


@case
def ambiguous_time():
    return dt.datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))


@case
def own_class() -> list[Row] | None:
    return [Row(1)]


@scenario
def attribute_that_is_no_field(way):
    return getattr(own_class, way)()[0].twice


@case
def raises_own_error():
    raise LimitError("over", 3)


@case
def raises_missing_file():
    return Path("absent.txt").read_text()


@scenario
def error_of_a_library(way):
    def fetch():
        raise urllib.error.HTTPError("https://example.com", 404, "gone", None, None)

    try:
        return getattr(remote(fetch), way)()
    except urllib.error.HTTPError as exc:
        return exc.code, exc.reason, str(exc)


@case
def source_code():
    return [inspect.getsource(each).strip() for each in (make_row, load, Row.__post_init__)]


@case
async def coroutine():
    return await asyncio.sleep(0, "slept")


@case
def other_function():
    return dates.local(), dates()


@case
def global_set_by_a_helper():
    load("loaded")
    return MODEL


@case
def pickle_of_own_class():
    return pickle.loads(pickle.dumps(Row(2)))


@case
def pool():
    with multiprocessing.get_context("fork").Pool(2) as processes:
        return processes.map(make_row, range(4)), processes.map(cached, [1])


@case
def pool_with_initializer():
    with multiprocessing.get_context("fork").Pool(1, load, ["ab"]) as processes:
        return processes.map(predict, [2])


@case
def spawned_processes():
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), load, ["c"]) as processes:
        return processes.submit(make_row, 3).result(), processes.submit(predict, 2).result()


@case
def fork_server():
    with ProcessPoolExecutor(1, multiprocessing.get_context("forkserver")) as processes:
        return processes.submit(make_row, 3).result()


@case
def generator() -> Iterator[Row]:
    yield Row(1)
    yield Row(2)
    return "returned"


@case
def empty_generator():
    yield from ()


@case
def generator_that_fails():
    yield 1
    raise LimitError("late")


@case
def returned_iterator():
    return zip("ab", itertools.count())


@remote
def blocks(count, size):
    try:
        for n in range(count):
            yield n, bytes(size)
    finally:
        Path("closed").write_text(str(count))


@scenario
def generator_beyond_the_window(way):
    shapes = [(20_000, 1), (3, 17 << 20)]
    return [sum(n + len(data) for n, data in getattr(blocks, way)(*shape)) for shape in shapes]


@scenario
def endless_generator_is_closed(way):
    first = list(itertools.islice(getattr(blocks, way)(10**15, 1_000), 3))
    return len(first), getattr(remote(lambda: Path("closed").read_text()), way)()


@scenario
def generators_read_in_reverse(way):
    return [getattr(blocks, way)(n, 1) for n in range(3)][::-1]


@scenario
def map_of_generators(way):
    return list((blocks.map if way == "remote" else functools.partial(map, blocks))([1, 2], [3, 4]))


@remote
async def ticks():
    async with asyncio.timeout(60):
        yield 1
        yield await asyncio.sleep(0, 2)


@scenario
async def async_generator(way):
    return [tick async for tick in getattr(ticks, way)()]


@remote
def scaled():
    return FACTOR * helper.value()


@scenario
def edited_module(way):
    for n in range(2):  # The size stays the same, and the time nearly so.
        edit_helper(f"def value(): return {n}")
        yield getattr(scaled, way)()


@scenario
def assigned_module_variable(way):
    edit_helper("RATE = 1\nSCALE = 1 / 2\ndef value(): return RATE * SCALE")
    for rate in (2, 1):
        helper.RATE = rate
        helper.SCALE = 3 * rate
        yield getattr(scaled, way)()


@scenario
def settings_from_a_dictionary(way):
    source = "import pathlib\nRATE = 1\nDATA = pathlib.Path(__file__).parent / 'data'\n"
    Path("overridden.py").write_text(source)
    importlib.invalidate_caches()
    import overridden

    for name, value in {"RATE": 2}.items():
        setattr(overridden, name, value)
    return getattr(remote(lambda: (overridden.RATE, overridden.DATA.name)), way)()


@scenario
def edit_that_imports_a_new_module(way):
    Path("added.py").write_text("def value(): return 7")
    edit_helper("from added import value")
    return getattr(scaled, way)()


@scenario
def class_of_a_reloaded_module(way):
    for fields in ("a", "b"):
        edit_helper(f"import collections\nPoint = collections.namedtuple('Point', '{fields}')")
        argument = helper.Point(1) if fields == "a" else None
        yield type(getattr(remote(lambda _: helper.Point(2)), way)(argument)) is helper.Point


@intertie.cls(**OPTIONS)
class Counter:
    def __init__(self):
        self.calls = 0

    def count(self):
        self.calls += 1
        return self.calls

    def values(self):
        yield FACTOR * helper.value()


@scenario
def class_keeps_its_state_and_follows_changes(way):
    global FACTOR
    yield [getattr(Counter().count, way)() for _ in range(3)]
    for n in (2, 3):
        FACTOR = n
        edit_helper(f"def value(): return {n}")
        yield getattr(Counter().values, way)()


@scenario
def edited_included_file(way):
    for text in ("one", "two"):
        Path("conf/a.txt").write_text(text)
        yield getattr(remote(lambda: Path("conf/a.txt").read_text()), way)()


@scenario
def added_and_deleted_included_file(way):
    for change in (Path("conf/b.txt").touch, Path("conf/b.txt").unlink):
        change()
        yield getattr(remote(lambda: sorted(Path("conf").iterdir())), way)()


@case
def included_program():
    return subprocess.check_output("./run.sh")


@case
def package_data_in_a_src_layout():
    import tables

    return pkgutil.get_data(tables.__name__, "rates.csv")


@case
def file_beside_the_code():
    directory = Path(__file__).parent if "__file__" in globals() else Path()
    return (directory / "beside.txt").read_text()


@case
def namespace_package():
    from datasets.loading import NAME

    return NAME


@case
def import_by_name():
    return importlib.import_module("plugin").NAME


if __name__ == "__main__":
    main()
