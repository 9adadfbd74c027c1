"""Builds and seals `intertie.usage/v1` records (docs/billing/metering.md).

When a run changes state, the region commits a *pending body* together with that change. The
sequencer later seals the body by adding seq, recorded_ms and salt, which makes it a leaf. The
builders validate their result and raise MeteringError, so a malformed body is never committed.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

from intertie.billing.metering import canonical, schema
from intertie.billing.metering.intervals import RunTime
from intertie.billing.metering.records import parse_record
from intertie.model.states import FailureClass, Outcome, Party
from serverlib.metering.record_ids import run_rid, usage_rid

Body = dict[str, Any]
"""A pending body: a canonical object without the fields of `schema.SEALED`."""
_PLACEHOLDER_SEAL = {"seq": 0, "recorded_ms": 0, "salt": "0" * 32}


@dataclass(frozen=True, slots=True, kw_only=True)
class MeteredRunKey:
    """The identifying fields that all records of one rank of a run share."""

    region: str
    project: str
    payer: str
    principal: str
    task: str
    run: str
    rank: int
    node: str
    grant_sha256: str = ""

    @property
    def native(self) -> bool:
        """Whether this is a native run. Its payer is the region, and it has no grant or price."""
        return self.payer == self.region


@dataclass(frozen=True, slots=True)
class Span:
    """Half-open [start_ms, end_ms) in UTC, and the same duration by the boot clock."""

    start_ms: int
    end_ms: int
    boot_ms: int


def usage(
    key: MeteredRunKey,
    span: Span,
    *,
    meter: str,
    interval: int,
    quantity: int,
    evidence_sha256: str = "",
    model: str = "",
    is_simulated: bool = False,
    isolation: str = "",
    class_: str = "",
    grid_mg_per_kwh: int | None = None,
    last_sample: int = 0,
) -> Body:
    """Build a usage record: the quantity of one meter in one interval."""
    rid = usage_rid(key.task, key.run, key.rank, interval, meter)
    extra = {
        "evidence_sha256": evidence_sha256,
        "model": model,
        "hardware": "simulated" if is_simulated else "",
        "isolation": isolation,
        "class": class_,
        "last_sample": 0 if last_sample == interval else last_sample,
    }
    return _validated(
        _run_fields("usage", key, rid)
        | _span(span)
        | {"meter": meter, "quantity": quantity}
        | ({} if grid_mg_per_kwh is None else {"grid_mg_per_kwh": grid_mg_per_kwh})
        | _non_empty(extra)
    )


def run_end(
    key: MeteredRunKey,
    span: Span,
    *,
    outcome: Outcome,
    time: RunTime,
    cause: Party,
    complete: bool,
    failure_class: FailureClass | None = None,
    checkpoint: str = "",
    evidence_sha256: str = "",
    credit: Body | None = None,
) -> Body:
    """Build the end record of a rank. `complete` means that all its usage was committed.

    `credit` has the optional fields that `intertie.billing.pricing.skus.credits_of` reads.
    """
    rid = run_rid(key.task, key.run, key.rank, "run_end")
    fields = {
        "outcome": outcome.value,
        "useful_ms": time.useful_ms,
        "reclaimed_ms": time.reclaimed_ms,
        "lost_ms": time.lost_ms,
        "cause": str(cause),
        "complete": complete,
    }
    extra = (credit or {}) | {
        "staging_ms": time.staging_ms,
        "failure_class": failure_class.value if failure_class else "",
        "checkpoint": checkpoint,
        "evidence_sha256": evidence_sha256,
    }
    return _validated(_run_fields("run_end", key, rid) | _span(span) | fields | _non_empty(extra))


def placement(
    key: MeteredRunKey,
    *,
    start_ms: int,
    jurisdiction: str,
    policy_sha256: str,
    verdict: str,
    relay: str = "",
) -> Body:
    """Build a placement record: where a rank ran, and the residency policy's decision.

    `relay` lists the jurisdictions outside the task's residency that its payload passed through.
    """
    rid = run_rid(key.task, key.run, key.rank, "placement")
    fields = {
        "start_ms": start_ms,
        "jurisdiction": jurisdiction,
        "policy_sha256": policy_sha256,
        "verdict": verdict,
    }
    return _validated(_run_fields("placement", key, rid) | fields | _non_empty({"relay": relay}))


def adjustment(original: bytes, *, n: int, quantity: int, reason: str) -> Body:
    """Build correction number `n` of a usage leaf. `quantity` is the change and may be negative."""
    assert n > 0, "corrections are numbered from 1"
    target: Body = dict(parse_record(original))
    assert target["kind"] == "usage", "only usage is corrected"
    leaf = sha256(b"\x00" + original).hexdigest()
    body = unsealed(target) | {
        "kind": "adjustment",
        "rid": f"{target['rid']}/adj/{n}",
        "quantity": quantity,
        "adjusts": {"seq": target["seq"], "leaf_hash": leaf},
        "reason": reason,
    }
    return _validated(body)


def heartbeat(region: str, n: int) -> Body:
    """Build a heartbeat record, which shows that an idle log is still active."""
    assert n > 0, "heartbeats are numbered from 1"
    return _validated(_base_fields("heartbeat", region, f"heartbeat/{n}"))


def key_rotation(region: str, n: int, *, old_vkey: str, new_vkey: str) -> Body:
    """Build a record that documents a change of the log key."""
    assert n > 0, "rotations are numbered from 1"
    assert old_vkey != new_vkey, "a rotation changes the key"
    keys = {"old_vkey": old_vkey, "new_vkey": new_vkey}
    return _validated(_base_fields("key_rotation", region, f"key_rotation/{n}") | keys)


def pending_bytes(body: Body) -> bytes:
    """Encode a pending body for storage."""
    return canonical.encode(body)


def body_digest(body: Mapping[str, Any]) -> str:
    """Return the SHA-256 of a record's content, used to distinguish a replay from a conflict.

    Fields added by sequencing are excluded, so a pending body and its leaf have the same digest.
    """
    return sha256(canonical.encode(unsealed(body))).hexdigest()


def unsealed(record: Mapping[str, Any]) -> Body:
    """The pending body that a record was made from."""
    added = schema.SEALED + (schema.SPAN if record.get("kind") == "run_end" else ())
    return {name: value for name, value in record.items() if name not in added}


def check_pending(body: Mapping[str, Any]) -> None:
    """Raise MeteringError unless the body would be a valid record once sealed."""
    schema.check({**body, **_PLACEHOLDER_SEAL})


def seal(body: Body, *, seq: int, recorded_ms: int, salt: str) -> bytes:
    """Add the sequencing fields to a body and return the leaf. `salt` is 16 random bytes in hex."""
    assert body.keys().isdisjoint(schema.SEALED), "the body is already sealed"
    assert len(salt) == 32, "a salt is 16 bytes in hex"
    assert min(seq, recorded_ms) >= 0, "seq and recorded_ms must not be negative"
    assert max(seq, recorded_ms) <= canonical.MAX_INT, "seq and recorded_ms must be below 2^53"
    return canonical.encode_unchecked(
        {**body, "seq": seq, "recorded_ms": recorded_ms, "salt": salt}
    )


def _base_fields(kind: str, region: str, rid: str) -> Body:
    return {"type": schema.TYPE, "kind": kind, "region": region, "rid": rid}


def _run_fields(kind: str, key: MeteredRunKey, rid: str) -> Body:
    identity = {
        "project": key.project,
        "payer": key.payer,
        "principal": key.principal,
        "task": key.task,
        "run": key.run,
        "rank": key.rank,
        "node": key.node,
    }
    return (
        _base_fields(kind, key.region, rid)
        | identity
        | _non_empty({"grant_sha256": key.grant_sha256})
    )


def _span(span: Span) -> Body:
    return {"start_ms": span.start_ms, "end_ms": span.end_ms, "boot_ms": span.boot_ms}


def _non_empty(fields: Mapping[str, str | int]) -> Body:
    return {name: value for name, value in fields.items() if value}


def _validated(body: Body) -> Body:
    check_pending(body)
    return body
