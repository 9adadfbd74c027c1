"""Print the JSON Schemas in proto/schemas, one for each JSON document that the protocol carries.

Most follow from the types and tables that produce the documents. The classes here describe those
that are assembled by hand. Tests compare them with real documents (`tests.support.schemas`).
"""

import dataclasses
import inspect
import json
from collections.abc import Mapping
from types import GenericAlias
from typing import Any, get_type_hints

import msgspec

from federation.server.billing.metering.statements import TYPE as STATEMENT_TYPE
from federation.server.billing.metering.statements import ChargeSelection
from intertie.billing.charges.usage import RUN_TIMES
from intertie.billing.metering import grant, observation
from intertie.billing.metering import schema as record
from intertie.billing.pricing import prices
from intertie.billing.pricing.invoice import Invoice, Line
from intertie.formats.policy_file import policy_schema
from intertie.model.money import Money
from intertie.model.run_update import RunUpdate
from intertie.rules.scheduling.rehearsal import RehearsalReport
from intertie.rules.scheduling.snapshot import TwinSnapshot

Schema = dict[str, Any]


class EnvelopeSignature(msgspec.Struct):
    """An Ed25519 signature. `keyid` is the SHA-256 of the public key, in hex."""

    keyid: str
    sig: bytes


class DsseEnvelope(msgspec.Struct, rename="camel"):
    """A signed document. The signed message is `DSSEv1 LENGTH payloadType LENGTH payload`."""

    payload: bytes
    payload_type: str
    signatures: list[EnvelopeSignature]


class GrantBatch(msgspec.Struct, tag=grant.ROOT_TYPE):
    """The RFC 6962 root, in hex, of `size` grants that are signed together."""

    root: str
    size: int


def _derived(source: type[Any], tag: str | None, note: str, **changes: object) -> Any:  # noqa: ANN401 - a new type
    """Return the encoded form of a class. `changes` replace or add fields, and None removes one."""
    if dataclasses.is_dataclass(source):
        optional = {
            f.name for f in dataclasses.fields(source) if f.default is not dataclasses.MISSING
        }
    else:
        optional = {f.name for f in msgspec.structs.fields(source) if not f.required}
    fields: list[Any] = [
        (name, hint, msgspec.UNSET) if name in optional else (name, hint)
        for name, hint in (get_type_hints(source, include_extras=True) | changes).items()
        if hint is not None
    ]
    doc = f"{inspect.getdoc(source)}\n\nIn JSON: {note}"
    return msgspec.defstruct(
        source.__name__, fields, tag=tag, kw_only=True, namespace={"__doc__": doc}
    )


def _statement() -> object:
    line = _derived(Line, None, "`amount` has its currency.", amount=Money)
    total: Any = msgspec.defstruct(
        "Total", [("amount", Money), ("exact", str), ("minor_digits", int)]
    )
    names = ("ranks", *RUN_TIMES)
    times: Any = msgspec.defstruct("Times", [("project", str), *((name, int) for name in names)])
    return _derived(
        ChargeSelection,
        STATEMENT_TYPE,
        "the selection and its sums. See docs/billing/monthly-routine.md.",
        lines=GenericAlias(list, line),
        totals=GenericAlias(list, total),
        times=GenericAlias(list, times),
        by_group=Mapping[str, Mapping[str, str]],
        **dict.fromkeys(
            ("logs", "used", "refused_records", "over_grant", "below_zero"), Mapping[str, int]
        ),
    )


def _record() -> Schema:
    texts = {"type": "array", "items": {"type": "string"}}
    target = {"seq": {"type": "integer"}, "leaf_hash": {"type": "string"}}
    fields: Schema = {name: {"type": "integer", "minimum": 0} for name in record.COUNTS}
    for name, pattern in record.PATTERNS.items():
        fields[name] = {"type": "string", "pattern": f"^(?:{pattern.pattern})$"}
        if pattern is record.TEXT:
            fields[name] = {"type": "string", "minLength": 1, "maxLength": record.MAX_TEXT}
    fields |= {
        "type": {"const": record.TYPE},
        "kind": {"enum": record.KINDS},
        "rid": {"type": "string"},
        "quantity": {"type": "integer"},
        "complete": {"type": "boolean"},
        "adjusts": {"type": "object", "properties": target, "required": list(target)},
        "meters": texts,
        "sums": texts,
    }
    names = frozenset[str]().union(*record.REQUIRED.values(), *record.OPTIONAL.values())
    return {
        "description": "An entry of a metering log. See docs/billing/metering.md, Record format.",
        "type": "object",
        "properties": {name: fields[name] for name in sorted(names)},
        "oneOf": [
            {"properties": {"kind": {"const": kind}}, "required": sorted(required)}
            for kind, required in record.REQUIRED.items()
        ],
    }


def schemas() -> dict[str, Schema]:
    """Return the schemas by name."""
    types = {
        "envelope": DsseEnvelope,
        "grant": _derived(
            grant.Grant,
            grant.TYPE,
            "`resources` has one rate for each of `meters`.",
            meters=list[str],
            resources=list[int],
        ),
        "grant-batch": GrantBatch,
        "observation": _derived(
            observation.RunObservation,
            observation.TYPE,
            "`grant_sha256` names the grant, and there are no labels.",
            grant=None,
            labels=None,
            grant_sha256=str,
        ),
        "prices": _derived(
            prices.PriceList,
            prices.TYPE,
            "`rates` is split into `meters`, `units` and `nanos`. A rule reads "
            "`meter|model|priority|device|nanos`, with one price or one for each period.",
            rates=None,
            meters=list[str],
            units=list[int],
            nanos=list[int],
            rules=list[str],
        ),
        "invoice": Invoice,
        "statement": _statement(),
        "run-report": RunUpdate,
        "rehearsal-report": RehearsalReport,
        "snapshot": TwinSnapshot,
    }
    found = {name: msgspec.json.schema(each) for name, each in types.items()}
    for schema in found.values():
        for definition in schema["$defs"].values():
            for field in definition.get("properties", {}).values():
                if field.get("uniqueItems") and "default" in field:  # A set has no stable order.
                    field["default"] = sorted(field["default"])
    draft = policy_schema()["$schema"]
    return {
        name: {"$schema": draft, "$id": f"urn:intertie:schema:{name}", **schema}
        for name, schema in (found | {"record": _record(), "policy": policy_schema()}).items()
    }


if __name__ == "__main__":
    print(json.dumps({f"{n}.json": json.dumps(s, indent=1) + "\n" for n, s in schemas().items()}))
