"""Pickle functions and arguments, and find the local modules that they need on a worker."""

import functools
import inspect
import io
import linecache
import os
import re
import sys
import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from json import JSONDecodeError
from pathlib import Path
from subprocess import CalledProcessError, TimeoutExpired
from tokenize import TokenError
from types import CodeType, FunctionType, ModuleType
from typing import Any
from zipfile import ZipFile, ZipInfo

import cloudpickle

from intertie.errors import IntertieError, Reason, error, invalid
from intertie.functions.assignments import ModuleAssignments
from intertie.functions.caller import AssignedVariables, CallerAssignments
from intertie.functions.comparison import check_variables
from intertie.functions.exceptions import WorkerError, inert_subclass
from intertie.functions.protocol import MAX_VALUE_BYTES
from intertie.functions.script import in_work_directory, module_globals, set_variable, with_source
from intertie.functions.sources import (
    OUTSIDE,
    SourceSnapshot,
    imports,
    is_local,
    log,
    worker_path,
)
from intertie.functions.statements import Definition
from intertie.model.texts import abbreviated

PYTHON_VERSION = "{}.{}".format(*sys.version_info)
RUNTIME = ["__init__", "errors", "terminal", "functions/__init__", "functions/codec"]
RUNTIME += ["functions/codec_arrow", "functions/codec_pandas", "functions/codec_pillow"]
RUNTIME += ["functions/exceptions", "functions/protocol", "functions/worker"]
RUNTIME += ["functions/child", "functions/comparison", "functions/script"]
"""The modules of this library that a worker gets."""
_MAIN = f"""\
import sys
if not sys.version.startswith("{PYTHON_VERSION}."):  # Bytecode is specific to a minor version.
    sys.exit(
        "The worker has Python %s, but the function needs Python {PYTHON_VERSION}. Choose an image "
        "with that version, or no image and requirements=[...]." % sys.version.split()[0]
    )
from intertie.functions.worker import main
sys.exit(main())
"""
_AFTER_INIT = b"""
__path__ = import_module("pkgutil").extend_path(__path__, __name__)  # if Intertie is installed
from intertie.functions.script import local_only, refuse_remote_call
function = cls = Function = FunctionCall = local_only
Executor = refuse_remote_call
"""
_KNOWN_ERRORS = (WorkerError, CalledProcessError, TimeoutExpired, JSONDecodeError)
_CACHED_FUNCTION = type(functools.cache(len))
_FRAME_WITHOUT_SOURCE = re.compile(r'(?m)^  File "(.{1,999})", line (\d{1,9}), in .*\n(?!    )')


@functools.cache
def worker_program() -> bytes:
    """Return the worker as a zip application, with this process's version of cloudpickle."""
    files = {f"intertie/{name}.py": Path(__file__).parents[1] / f"{name}.py" for name in RUNTIME}
    files |= {f"cloudpickle/{p.name}": p for p in Path(cloudpickle.__file__).parent.glob("*.py")}
    sources = {name: path.read_bytes() for name, path in files.items()}
    sources["intertie/__init__.py"] += _AFTER_INIT
    return _zip({"__main__.py": _MAIN.encode(), **sources})


class Shipment:
    """Records what the pickles of one function refer to. Several threads may use it.

    `sources` has the local files that the pickles need, and those that `include` selects in `base`.
    """

    def __init__(self, base: Path | None = None, include: Sequence[str] = ()) -> None:
        self.base = base or Path.cwd()
        self.sources = SourceSnapshot(self.base)
        self._include = include
        self._filenames: set[str] = set()
        self._classes: dict[object, type] = {(c.__module__, c.__name__): c for c in _KNOWN_ERRORS}
        self._imported = {"__main__"}
        self._scanned: set[str] = set()
        self._specs: dict[str, object] = {}
        self._modules: dict[str, ModuleAssignments] = {}
        self._functions: set[Definition] = set()
        self._caller = CallerAssignments(self._functions)
        self._defined: Collection[str] = ()
        """The modules whose variables the last definition has."""
        self._lock = threading.Lock()

    def define(self, target: object, what: str, init: object = None) -> bytes:
        """Pickle a function, or a class with its arguments, and read files that have changed."""
        data, pickler = self._pickle((target, init), what)
        self._update_sources(check_files=True)
        self._defined = set(self._modules)
        # A decorated function is pickled by value. If the worker imports its module anyway, it
        # must share its global variables with the other functions there.
        shared = pickler.copied_from & pickler.imported
        assigned = self._assigned(self._modules.keys() - (pickler.copied_from - shared))
        if shared or assigned:
            data, _ = self._pickle((target, init), what, shared, assigned)
        return data

    def dumps(self, value: object, what: str) -> bytes:
        """Pickle a value. Raises TOO_LARGE or INVALID_FIELD, with `what` as the field."""
        data, _ = self._pickle(value, what)
        self._update_sources(check_files=False)
        if assigned := self._assigned(self._modules.keys() - self._defined):
            data, _ = self._pickle(value, what, assigned=assigned)
        return data

    def _assigned(self, modules: Collection[str]) -> list["_OnWorker"]:
        """Return what repeats each `config.RATE = 2` on a worker, and add the files for that."""
        if not modules:
            return []
        assigned = self._caller.read()
        places = ((OUTSIDE, ""), (".", str(self.base)))
        calls = []
        for module in sorted(modules):
            values = self._variables_to_send(module, assigned[module])
            if expected := self._modules[module].uncertain(assigned[module]):
                calls.append(
                    _OnWorker(functools.partial(check_variables, module, places), expected)
                )
            for name, value in values.items():
                in_place = name in assigned[module].in_place
                assign = functools.partial(
                    set_variable, module, name, places=places, in_place=in_place
                )
                calls.append(_OnWorker(assign, value))
        if calls:
            self._update_sources(check_files=False)
        return calls

    def _variables_to_send(self, module: str, assigned: AssignedVariables) -> dict[str, object]:
        """Omit what cannot be pickled if a worker creates its own, such as a lazy connection."""
        assignments = self._modules[module]
        values = assignments.values(assigned)
        remedy = (
            "Assign it only inside the remote function. "
            "If each process sets its own, start its name with an underscore."
        )
        omitted = set[str]()
        for name, value in values.items():
            what = f"{module}.{name}, which differs from the value in its file"
            try:
                self._pickle(value, what, remedy=remedy)
            except IntertieError:
                lazy = assignments.initialized_with(name, assigned)
                if not lazy:
                    raise
                omitted |= lazy
        return {name: value for name, value in values.items() if name not in omitted}

    def files(self) -> list[str]:
        """Return the local paths of `sources`, relative to `base`."""
        return sorted({os.path.relpath(path, self.base) for path in self.sources.origins.values()})

    def _pickle(
        self,
        value: object,
        what: str,
        shared: Collection[str] = (),
        assigned: Sequence["_OnWorker"] = (),
        remedy: str = "Create it inside the function.",
    ) -> tuple[bytes, "_Pickler"]:
        file = _LimitedFile()
        pickler = _Pickler(file, self, shared)
        if assigned:
            pickler.script_names["__assigned__"] = assigned
        try:
            pickler.dump((value, pickler.script_names))  # Pickling the value collects the names.
        except IntertieError:
            raise
        except BufferError:
            message = f"{what}: the size limit is {MAX_VALUE_BYTES >> 20} MiB."
            remedy = (
                "Split the work with map(), or pass files with data=[...] (docs/tasks/datasets.md)."
            )
            raise error(Reason.TOO_LARGE, message, remedy=remedy) from None
        except Exception as exc:
            raise invalid(what, f"{exc}.", remedy=remedy) from exc
        return file.getvalue(), pickler

    def record(self, value: Any, *, by_value: bool) -> None:
        """Record a module, class or function that a pickle contains or refers to."""
        if isinstance(value, type):
            is_reloadable = not by_value and _is_local_module(value.__module__)
            for name in (value.__name__, value.__qualname__):  # cloudpickle may keep only the first
                if is_reloadable:
                    self._classes.pop((value.__module__, name), None)
                else:
                    self._classes[value.__module__, name] = value
        if not by_value:
            self._add_module(_module_name(value))
        elif isinstance(value, FunctionType):
            self._filenames.add(value.__code__.co_filename)
            self._functions.add((value.__code__.co_name, value.__code__.co_firstlineno))
            for name in imports(value.__code__):
                self._add_module(name or value.__globals__.get("__package__"))

    def find_class(self, module: str, name: str) -> type:
        """Return a class that was pickled, or that the caller's own code has already defined.

        Other classes are excluded, so a region cannot search libraries for one that does harm.
        """
        found: Any = sys.modules.get(module)
        is_own = module == "__main__" or _is_local_module(module)
        for part in name.split("."):
            found = getattr(found, "__dict__", {}).get(part) if is_own else None
        found = self._classes.get((module, name), found)
        if not isinstance(found, type) or found.__module__ != module:
            remedy = "define it in this script too" if module == "__main__" else "import its module"
            raise LookupError(f"{module}.{name} is not one of your classes here; {remedy}")
        return found

    def find_error_class(self, module: str, name: str) -> type:
        """Like `find_class`, but also find the exceptions of libraries that the function uses.

        Nothing is imported: a caller that catches such an exception has imported it already.
        """
        found: Any = getattr(sys.modules.get(module), "__dict__", {}).get(name)
        is_error = isinstance(found, type) and issubclass(found, Exception)
        is_used = module.partition(".")[0] in self._imported - {"intertie"}
        is_library = module not in ("__main__", "builtins") and not _is_local_module(module)
        is_allowed = is_error and is_used and is_library and found.__module__ == module
        if is_allowed and found not in _KNOWN_ERRORS:
            return inert_subclass(found)
        return self.find_class(module, name)

    def with_source_lines(self, traceback: str) -> str:
        """Add lines of pickled functions to a traceback. The worker lacks their source files."""

        def add(at: re.Match[str]) -> str:
            line = linecache.getline(at[1], int(at[2])).strip() if at[1] in self._filenames else ""
            return f"{at[0]}    {line}\n" if line else at[0]

        return _FRAME_WITHOUT_SOURCE.sub(add, traceback)

    def _add_module(self, name: str | None) -> None:
        self._imported.add((name or "__main__").partition(".")[0])

    def _update_sources(self, *, check_files: bool) -> None:
        with self._lock:
            if self._imported == self._scanned and (not check_files or self.sources.is_current()):
                return
            old = self.sources
            names = set(self._imported)
            self.sources = SourceSnapshot(self.base, names, self._include)
            self._scanned = names
            self._report_changes(old)

    def _report_changes(self, old: SourceSnapshot) -> None:
        """Warn once about each file for which workers differ from this process."""
        for reason, paths in self.sources.omitted.items():
            if names := sorted(os.path.relpath(p, self.base) for p in paths - old.omitted[reason]):
                text = "Not sent to workers (%s): %s. To send a file, name it in include=[...]."
                log.warning(text, reason, abbreviated(names, 10))
        loaded = _loaded_modules() if self.sources.files else {}
        specs = {path: vars(module).get("__spec__") for path, module in loaded.items()}
        self._follow_modules(loaded)
        for name in old.files.keys() & self.sources.files.keys():
            path = str(self.sources.origins[name])
            # A reload gives a module a new spec.
            is_loaded = path in specs and self._specs.get(path, specs[path]) is specs[path]
            if is_loaded and old.files[name] != self.sources.files[name]:
                text = "%s has changed. Workers run the new code, even if you do not reload it."
                log.warning(text, path)
        self._specs = specs

    def _follow_modules(self, loaded: Mapping[str, ModuleType]) -> None:
        modules = dict(self._modules)
        for name, path in self.sources.origins.items():
            module = loaded.get(str(path))
            if module is None or module.__name__ == "__main__":
                continue
            source = self.sources.files[name][0]
            known = modules.get(module.__name__)
            if known is not None and known.spec is vars(module).get("__spec__"):
                known.source = source
            else:
                modules[module.__name__] = ModuleAssignments(module, source)
        self._modules = modules


@functools.lru_cache(maxsize=4_096)
def _source_of(code: CodeType, filename: str) -> str:
    """Return a function's own lines, or "". Code objects of different files can be equal."""
    linecache.checkcache(filename)
    try:
        source = "".join(inspect.getblock(linecache.getlines(filename)[code.co_firstlineno - 1 :]))
    except (SyntaxError, TokenError):
        return ""
    definition = re.search(rf"(?m)^([ \t]*)(async +)?def +{re.escape(code.co_name)}\b", source)
    if definition is None:  # It is a lambda, or the file has changed.
        return ""
    # The arguments of a decorator are not in the bytecode, and may contain a password.
    decorators = f"{definition[1]}@...\n" * source.count("\n", 0, definition.start())
    return decorators + source[definition.start() :]


def _loaded_modules() -> dict[str, ModuleType]:
    """Return the imported modules by their files. Touching a lazy module would load it."""
    modules = [module for module in list(sys.modules.values()) if type(module) is ModuleType]
    return {os.path.normpath(vars(module).get("__file__") or ""): module for module in modules}


def _module_name(value: Any) -> str:
    return value.__name__ if isinstance(value, ModuleType) else value.__module__


def _is_local_module(name: str) -> bool:
    return is_local(getattr(sys.modules.get(name), "__file__", None))


@dataclass(frozen=True)
class _OnWorker:
    """Is unpickled as the result of a call."""

    function: Callable[[Any], object]
    argument: object

    def __reduce__(self) -> tuple[object, ...]:
        return self.function, (self.argument,)


class _LimitedFile(io.BytesIO):
    def write(self, data: Any) -> int:
        if self.tell() + memoryview(data).nbytes > MAX_VALUE_BYTES:
            raise BufferError
        return super().write(data.raw() if hasattr(data, "raw") else data)  # for Fortran order


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc] # cloudpickle has no types
    """Collects the script's names, and the modules that it refers to or copies functions from."""

    def __init__(self, file: io.BytesIO, shipment: Shipment, shared: Collection[str]) -> None:
        super().__init__(file)
        self.script_names: dict[str, object] = {}
        self.imported: set[str] = set()
        self.copied_from: set[str] = set()
        self._shipment = shipment
        self._shared = shared

    def reducer_override(self, obj: Any) -> Any:
        if isinstance(obj, (type, FunctionType, _CACHED_FUNCTION)) and obj.__module__ == "__main__":
            name = getattr(obj, "__qualname__", "")
            if name.isidentifier():  # A wrapper comes before the function whose name it has.
                self.script_names.setdefault(name, obj)
        if type(obj) is _CACHED_FUNCTION and obj.__module__ == "__main__":
            # pickle would refer to it by name, before the worker has defined that name.
            return functools.lru_cache(**obj.cache_parameters()), (obj.__wrapped__,)
        if type(obj) is CodeType:  # cloudpickle drops the file name, which tracebacks need.
            create, args = self.dispatch_table[CodeType](obj)
            return create, tuple(obj.co_filename if a == "<dynamic-code>" else a for a in args)
        reduced = super().reducer_override(obj)
        if isinstance(obj, (ModuleType, type, FunctionType, _CACHED_FUNCTION)):
            self._shipment.record(obj, by_value=reduced is not NotImplemented)
            if reduced is NotImplemented:
                self.imported.add(_module_name(obj))
            elif isinstance(obj, FunctionType):
                return self._with_worker_globals(obj, *reduced)
            elif len(reduced) > 2:
                # pickle caches this in a class, which would then look like changed code.
                reduced[2][0].pop("__slotnames__", None)
        return reduced

    def _with_worker_globals(
        self, function: FunctionType, create: object, args: Any, state: Any, *rest: object
    ) -> tuple[object, ...]:
        """Adjust the parts that cloudpickle has made of a function."""
        module = function.__globals__.get("__name__", "__main__")
        if module != "__main__" and _is_local_module(module):
            self.copied_from.add(module)
        if module in self._shared:
            args = (args[0], _OnWorker(module_globals, module), *args[2:])
        code = function.__code__
        if source := _source_of(code, code.co_filename):
            args = (_OnWorker(functools.partial(with_source, args[0]), source), *args[1:])
        used = state[1]["__globals__"]
        if is_local(used.get("__file__")):
            path = worker_path(used["__file__"], self._shipment.base)
            used["__file__"] = _OnWorker(in_work_directory, path)
        return (create, args, state, *rest)


def _zip(files: Mapping[str, bytes]) -> bytes:
    with ZipFile(data := io.BytesIO(), "w") as archive:
        for name in sorted(files):  # Without times, equal files give an equal digest.
            archive.writestr(ZipInfo(name), files[name])
    return data.getvalue()
