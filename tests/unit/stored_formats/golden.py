"""Find the stored types and constants in the source code, and generate a sample row for each type.

To rewrite `golden.json`, run `python -m tests.unit.stored_formats.golden`.
"""

import importlib
import json
import re
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any, TypeAlias

import msgspec
from msgspec import inspect

from devcluster.layout import MIGRATIONS, Description, Layout
from edge_agent.run_files.checkpoints.restore import Restored
from edge_agent.supervisor import report
from edge_agent.supervisor.disk.journal import LOG_NAME, Journal
from edge_agent.supervisor.domain.record import SupervisedRun
from intertie.base.codec import decoder, encode
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.pricing.prices import PriceList, PriceRule
from intertie.billing.pricing.schedule import Schedule
from intertie.model.manifest import Manifest
from intertie.model.money import Money
from serverlib.blobs.input_index import InputIndex
from serverlib.store.journal import _Entry
from tests.support.sources import product_modules

Json: TypeAlias = Any

GOLDEN_FILE = Path(__file__).with_name("golden.json")
_DECODER_CALL = re.compile(r"(?<!def )\bdecoder\((\w+)\)")
_WRITE_CALL = re.compile(r"\b(Write|WriteKey|Put|PutRow|write_global|write_with_task)\(")
_OTHER_TYPES = (Restored, _Entry, SupervisedRun, Description, InputIndex, Manifest)
"""Stored types that are not read with `decoder`."""
_FIXED_VALUES: dict[tuple[type, str], Json] = {
    (CompactRange, "size"): 1,
    (CompactRange, "hashes"): ["A" * 43 + "="],
    (SupervisedRun, "state"): report.ENDED,
    (Description, "format"): MIGRATIONS.newest,
    (Money, "currency"): "EUR",
    (PriceList, "currency"): "EUR",
    (PriceList, "minor_digits"): 2,
    (PriceRule, "meter"): "accelerator.held_device_ms",
    (PriceRule, "priority"): "normal",
    (PriceRule, "device"): "whole",
    (Schedule, "names"): ["day", "night"],
    (Schedule, "starts"): [0, 7],
    (Schedule, "periods"): [0, 1],
    (Schedule, "offsets"): [60, 120],
    (PriceList, "rates"): {
        "accelerator.held_device_ms": {"currency": "EUR", "units": 7, "nanos": 7}
    },
}
"""Values of the fields that reject a generated value."""


@cache
def _storage_modules() -> list[tuple[ModuleType, str]]:
    """Return each module that decodes or writes rows, with its source code."""
    modules = []
    for name, path in product_modules().items():
        source = path.read_text(encoding="utf-8")
        is_storage = _DECODER_CALL.search(source) or _WRITE_CALL.search(source)
        if is_storage and not name.startswith(("twin.", "intertie.api.")):
            modules.append((importlib.import_module(name), source))
    return modules


def _label(cls: type) -> str:
    """Return a name such as `intertie.model.Task`, which survives a move within that package."""
    return ".".join([*cls.__module__.split(".")[:2], cls.__name__])


@cache
def stored_types() -> dict[str, type]:
    """Return all stored types by label."""
    types: set[type] = set(_OTHER_TYPES)
    for module, source in _storage_modules():
        types.update(getattr(module, name) for name in _DECODER_CALL.findall(source))
    by_label = {_label(cls): cls for cls in types}
    assert len(by_label) == len(types), "two stored types in one package have the same name"
    return by_label


def _string_constants(module: ModuleType) -> Iterator[str]:
    return (value for name, value in vars(module).items() if name.isupper() and type(value) is str)


class _Sampler:
    """Generates JSON in which no field has its default value, and collects the enums it visits."""

    def __init__(self) -> None:
        self.enums: dict[str, list[Json]] = {}

    def sample(self, info: inspect.Type, name: str = "", default: object = None) -> Json:  # noqa: C901 - one case per type
        match info:
            case inspect.BoolType():
                return not default
            case inspect.IntType(ge=int(lowest)) if lowest > 7:
                return lowest
            case inspect.IntType() | inspect.FloatType():
                return 8 if default == 7 else 7
            case inspect.StrType():
                return name
            case inspect.LiteralType(values=literals):
                return literals[0]
            case inspect.DecimalType():
                return "7.5"
            case inspect.BytesType():
                return "Ynl0ZXM="
            case inspect.EnumType(cls=cls):
                values = [member.value for member in cls]
                assert self.enums.setdefault(_label(cls), values) == values, f"two enums: {cls}"
                return next(member.value for member in cls if member != default)
            case inspect.UnionType(types=(only, inspect.NoneType())):
                return self.sample(only, name, default)
            case inspect.CollectionType(item_type=item):
                return [self.sample(item, name)]
            case inspect.TupleType(item_types=items):
                return [self.sample(item, name) for item in items]
            case inspect.DictType(key_type=key, value_type=value):
                return {str(self.sample(key, "key")): self.sample(value, name)}
            case inspect.NamedTupleType() | inspect.StructType(array_like=True):
                return list(self._fields(info.cls, info.fields).values())
            case inspect.StructType() | inspect.DataclassType():
                return self._fields(info.cls, info.fields)
        raise NotImplementedError(f"add a case for {info} (field {name}) to {__file__}")

    def _fields(self, cls: type, fields: tuple[inspect.Field, ...]) -> dict[str, Json]:
        return {
            field.encode_name: _FIXED_VALUES.get((cls, field.name))
            or self.sample(field.type, field.encode_name, field.default)
            for field in fields
        }


def round_trip(cls: type, row: Json) -> Json:
    """Read a row and write it again, with the code that the services use."""
    if cls is SupervisedRun:
        return json.loads(json.dumps(SupervisedRun.from_body(row).to_body()))
    if cls is Description:
        with tempfile.TemporaryDirectory() as directory:
            layout = Layout(Path(directory))
            layout.description_file.write_text(json.dumps(row))
            layout.save(layout.load())
            return json.loads(layout.description_file.read_text())
    return json.loads(encode(decoder(cls)(json.dumps(row).encode())))


def _journal_records(run: SupervisedRun) -> dict[str, Json]:
    """Return one record of each kind, as the supervisor's journal writes it."""
    with tempfile.TemporaryDirectory() as directory:
        journal = Journal(directory, "id")
        journal.rewrite([run], {"task": run.key.token})
        journal.purge(run.key.run, run.key.token, run.mark)
        journal.write(durable=False)
        journal.close()
        lines = Path(directory, LOG_NAME).read_text().splitlines()
    records = (json.loads(line.partition(" ")[2]) for line in lines)
    return {kind: values for kind, *values in records}


@cache
def generate() -> dict[str, dict[str, Json]]:
    """Return the content of `golden.json` for the current code."""
    sampler = _Sampler()
    rows = {label: sampler.sample(inspect.type_info(cls)) for label, cls in stored_types().items()}
    records = _journal_records(msgspec.convert(rows[_label(SupervisedRun)], SupervisedRun))
    rows[_label(SupervisedRun)] = records["run"][0]

    # Row kinds, fixed keys and key prefixes are the string constants of the storage modules.
    constants: dict[str, set[str]] = defaultdict(set)
    for module, _ in _storage_modules():
        constants[module.__name__.partition(".")[0]].update(_string_constants(module))
    constants["supervisor"] = {*records, *_string_constants(report)}
    return {
        "rows": dict(sorted(rows.items())),
        "enums": dict(sorted(sampler.enums.items())),
        "constants": {package: sorted(values) for package, values in sorted(constants.items())},
    }


def _format(value: Json, depth: int = 0) -> str:
    """Format JSON with one line for each top-level field of a row."""
    if depth == 3 or not isinstance(value, dict):
        return json.dumps(value)
    indent = "  " * depth
    lines = (f'{indent}  "{key}": {_format(item, depth + 1)}' for key, item in value.items())
    return "{\n" + ",\n".join(lines) + f"\n{indent}}}"


if __name__ == "__main__":
    GOLDEN_FILE.write_text(_format(generate()) + "\n")
