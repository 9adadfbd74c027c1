"""Write a whole commit, or read many claims, with one SQLite statement.

The sqlite3 driver releases and reacquires the GIL several times per statement. Next to a busy event
loop, each reacquisition can take 5 ms. A commit is therefore a single INSERT into a view, and a
trigger on the view does all the work without the GIL. (SQLite has no stored procedures.) The views
and triggers are temporary, so they are not part of the schema on disk.

Rows are passed as JSON arrays. Their bodies are concatenated in one blob and split with `substr`.
"""

from collections.abc import Iterable, Sequence

import msgspec

from serverlib.model.store import Put, ShardCommit
from serverlib.store.commit import claims_of, last_changes

COMMIT = "INSERT INTO batch VALUES (?, ?, ?, ?, ?, ?)"
"""Runs as its own transaction, with the arguments from `commit_arguments`. If a shard is fenced or
a claim exists, it raises IntegrityError and changes nothing.
"""

READ_CLAIMS = """
SELECT claims.* FROM json_each(?) AS requested CROSS JOIN claims
ON space = json_extract(requested.value, '$[0]') AND name = json_extract(requested.value, '$[1]')
"""
"""Takes (space, name) pairs encoded by `encode_rows`."""


_BODY = "coalesce(substr(NEW.bodies, start, size), x'')"
"""A row's body. `substr` of an empty blob is NULL, hence the `coalesce`."""


def _rows(column: str, *fields: str) -> str:
    """Return a subquery that reads a JSON column of the batch as rows with these fields."""
    values = ", ".join(f"json_extract(value, '$[{i}]') AS {name}" for i, name in enumerate(fields))
    return f"(SELECT {values} FROM json_each(NEW.{column}))"  # noqa: S608 - no user input


SETUP = f"""
CREATE TEMP VIEW fence (shard, epoch, old_seq, new_seq) AS SELECT 0, 0, 0, 0;
CREATE TEMP TRIGGER hold INSTEAD OF INSERT ON fence BEGIN
    UPDATE shards SET last_seq = coalesce(NEW.new_seq, last_seq)
    WHERE shard = NEW.shard AND epoch = NEW.epoch AND last_seq = coalesce(NEW.old_seq, last_seq);
    SELECT raise(ABORT, 'fenced') WHERE changes() = 0;
END;

CREATE TEMP VIEW batch (fences, claimed, gone, put, appended, bodies) AS SELECT 0, 0, 0, 0, 0, 0;
CREATE TEMP TRIGGER apply INSTEAD OF INSERT ON batch BEGIN
    INSERT INTO fence SELECT * FROM {_rows("fences", "shard", "epoch", "old_seq", "new_seq")};
    INSERT INTO claims (space, name, digest, result, utc_ms)
    SELECT * FROM {_rows("claimed", "space", "name", "digest", "result", "utc_ms")};
    DELETE FROM rows WHERE rowid IN (
        SELECT rows.rowid FROM {_rows("gone", "shard", "kind", "key")}
        CROSS JOIN rows USING (shard, kind, key)
    );
    INSERT INTO rows (shard, kind, key, scope, ord, body)
    SELECT shard, kind, key, scope, ord, {_BODY}
    FROM {_rows("put", "shard", "kind", "key", "scope", "ord", "start", "size")} WHERE true
    ON CONFLICT (shard, kind, key)
    DO UPDATE SET scope = excluded.scope, ord = excluded.ord, body = excluded.body;
    INSERT INTO events (shard, seq, key, scope, body)
    SELECT shard, seq, key, scope, {_BODY}
    FROM {_rows("appended", "shard", "seq", "key", "scope", "start", "size")};
END;
"""  # noqa: S608 - no user input
"""Run once on the writer's connection."""

_encode = msgspec.json.Encoder().encode


def encode_rows(rows: Iterable[Sequence[object]]) -> str:
    """Encode rows as JSON. Strings must not contain NUL, where SQLite would truncate them."""
    text = _encode(list(rows)).decode()
    nul = r"\u0000"
    assert nul not in text or nul not in text.replace(r"\\", ""), "a row contains a NUL character"
    return text


def commit_arguments(commits: Sequence[ShardCommit]) -> Sequence[str | bytes]:
    """Return the arguments for `COMMIT`."""
    fences: list[Sequence[object]] = []
    deletes: list[Sequence[object]] = []
    puts: list[Sequence[object]] = []
    events: list[Sequence[object]] = []
    bodies: list[bytes] = []
    start = 1  # SQL offsets start at 1
    for commit in commits:
        old_seq = commit.first_seq - 1
        numbers = (old_seq, old_seq + len(commit.events)) if commit.events else (None, None)
        fences.append((commit.shard, commit.epoch, *numbers))
        for seq, event in enumerate(commit.events, commit.first_seq):
            events.append((commit.shard, seq, event.key, event.scope, start, len(event.body)))
            bodies.append(event.body)
            start += len(event.body)
    for (shard, kind, key), change in last_changes(commits).items():
        if isinstance(change, Put):
            puts.append((shard, kind, key, change.scope, change.ord, start, len(change.body)))
            bodies.append(change.body)
            start += len(change.body)
        else:
            deletes.append((shard, kind, key))
    claims = [(c.space, c.name, c.digest, c.result, c.utc_ms) for c in claims_of(commits)]
    tables = (fences, claims, deletes, puts, events)
    return (*(encode_rows(table) for table in tables), b"".join(bodies))
