"""Copy usage records into a SQLite database, counting each record once.

The records and the cursor are committed in one transaction, and only after the records have been
verified against the cosigned log checkpoint. The program can be killed at any time.

    python consume.py usage.sqlite trust.policy [CONTEXT]
"""

import asyncio
import json
import sqlite3
import sys
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from intertie import Client, Cursor, Leaf, MeteringError, parse_record, parse_trust, pull_log

SCHEMA = """
CREATE TABLE IF NOT EXISTS cursors (origin TEXT PRIMARY KEY, cursor TEXT);
CREATE TABLE IF NOT EXISTS usage (
    origin TEXT, rid TEXT, payer TEXT, meter TEXT, start_ms INTEGER, quantity INTEGER,
    PRIMARY KEY (origin, rid));
"""
INSERT = "INSERT OR IGNORE INTO usage VALUES (:origin, :rid, :payer, :meter, :start_ms, :quantity)"


class Table:
    """Receives the entries of one log from `pull_log`."""

    def __init__(self, database: sqlite3.Connection, origin: str) -> None:
        self.database, self.origin = database, origin

    def cursor(self) -> Cursor:
        """Return the position after the last committed record."""
        query = "SELECT cursor FROM cursors WHERE origin = ?"
        row = self.database.execute(query, [self.origin]).fetchone()
        return Cursor.from_json(row[0]) if row else Cursor.start(self.origin)

    def write(self, leaves: Sequence[Leaf]) -> None:
        """Insert usage and corrections. Records of other payers arrive as hashes."""
        for leaf in (leaf for leaf in leaves if isinstance(leaf, bytes)):
            try:
                record = {**parse_record(leaf), "origin": self.origin}
            except MeteringError as exc:
                print(f"{self.origin}: skipped an invalid record: {exc}", file=sys.stderr)
                continue
            if "meter" in record and not self.database.execute(INSERT, record).rowcount:
                print(f"{self.origin}: skipped a repeated record: {record['rid']}", file=sys.stderr)

    def commit(self, cursor: Cursor) -> None:
        """Commit the records together with the cursor."""
        row = [self.origin, cursor.to_json()]
        self.database.execute("INSERT OR REPLACE INTO cursors VALUES (?, ?)", row)
        self.database.commit()


async def main(path: str, policy: str, context: str = "") -> None:
    """Pull the new records of every log, and print the totals by payer and meter."""
    trust = parse_trust(await asyncio.to_thread(Path(policy).read_text, encoding="utf-8"))
    with closing(sqlite3.connect(path)) as database:
        database.executescript(SCHEMA)
        async with Client.from_context(context) as client:
            for checkpoint in await client.metering.checkpoints():
                table = Table(database, origin=checkpoint.decode().partition("\n")[0])
                result = await pull_log(
                    client.metering, table.cursor(), table, trust, directory=Path(policy).parent
                )
                print(f"{table.origin}: {result.entries} new entries", file=sys.stderr)
        totals = "SELECT payer, meter, sum(quantity) FROM usage GROUP BY payer, meter"
        for payer, meter, quantity in database.execute(totals):
            print(json.dumps({"payer": payer, "meter": meter, "quantity": quantity}))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
