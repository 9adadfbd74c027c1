"""Commit a row to DuckDB, and then append its ID to a second file."""

import os
from pathlib import Path

import duckdb

directory = Path(os.environ["INTERTIE_CHECKPOINT_DIR"])
done = directory / "done.txt"
with duckdb.connect(directory / "rows.duckdb") as database:
    database.execute("CREATE TABLE IF NOT EXISTS squares (n INTEGER, square INTEGER)")
    for step in range(len(done.read_text().split()) if done.exists() else 0, 16):
        print(f"step {step}:", flush=True)
        database.execute(f"INSERT INTO squares VALUES ({step}, {step**2})")
        with done.open("a") as file:
            print(step, file=file)
    rows = database.execute("SELECT * FROM squares ORDER BY n").fetchall()
Path(os.environ["INTERTIE_OUTPUT_DIR"], "rows.txt").write_text("\n".join(map(str, rows)))
