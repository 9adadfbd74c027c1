"""DuckDB's partitioned export, which adds files with random names to the output directory."""

import os

import duckdb

target = f"{os.environ['INTERTIE_OUTPUT_DIR']}/export"
for step in range(16):
    print(f"step {step}:", flush=True)
    rows = f"SELECT range AS id, range % 3 AS shard FROM range({10 * step}, {10 * step + 10})"
    duckdb.execute(f"COPY ({rows}) TO '{target}' (FORMAT parquet, PARTITION_BY (shard), APPEND)")
