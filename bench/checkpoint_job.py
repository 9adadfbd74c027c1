"""The task of `bench.checkpoint --only pause`.

Arguments: MiB of its database, number of small files, MiB of an open file that it overwrites.
It changes a SQLite database without rest, saves a model every ten seconds, and prints the end time
and the length of each gap between two transactions.
"""

import itertools
import os
import sqlite3
import sys
import time
from pathlib import Path


def main() -> None:
    """Run until killed."""
    rows = int(sys.argv[1]) * 256
    for number in range(int(sys.argv[2])):
        Path(f"{number}.txt").write_bytes(b"%d\n" % number)
    os.chdir(os.environ["INTERTIE_CHECKPOINT_DIR"])
    table = os.open("table.bin", os.O_WRONLY | os.O_CREAT)
    table_mib = int(sys.argv[3])
    for _ in range(table_mib):
        os.write(table, b"x" * (1 << 20))
    os.fsync(table)
    database = sqlite3.connect("study.db")
    database.execute("PRAGMA synchronous = OFF")  # A wait for the disk would count as a pause.
    database.execute("CREATE TABLE trials (score INTEGER UNIQUE, data BLOB)")
    with database:
        database.executemany("INSERT INTO trials VALUES (random(), randomblob(4000))", [()] * rows)
    print(0, 0, flush=True)
    last_s = time.perf_counter()
    saved_s = 0.0
    for step in itertools.count():
        with database:
            row = step * 7919 % rows + 1
            database.execute("UPDATE trials SET score = random() WHERE rowid = ?", (row,))
        if table_mib:
            os.pwrite(table, b"%d" % step, step % table_mib << 20)
        if last_s - saved_s > 10:
            Path("model.tmp").write_bytes(os.urandom(1 << 20))
            Path("model.tmp").replace("model.bin")
            saved_s = last_s
        now_s = time.perf_counter()
        if now_s - last_s > 0.005:
            print(now_s, now_s - last_s, flush=True)
        last_s = now_s


if __name__ == "__main__":
    main()
