"""pyarrow's dataset writer. Each batch adds a file with a random name to the work directory."""

import pyarrow as pa
import pyarrow.parquet as pq

for step in range(16):
    print(f"step {step}:", flush=True)
    ids = range(10 * step, 10 * step + 10)
    pq.write_to_dataset(pa.table({"id": ids, "square": [n * n for n in ids]}), "dataset")
