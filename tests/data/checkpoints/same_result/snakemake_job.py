"""A chain of Snakemake rules. File times and `.snakemake` decide which of them run again."""

from pathlib import Path

from snakemake.cli import main

RULES = """
for step in range(16):
    rule:
        name: f"rule_{step}"
        input: [f"out/{step - 1}.copy.txt"] if step else []
        output: f"out/{step}.txt", f"out/{step}.copy.txt"
        params: step=step
        run:
            print(f"step {params.step}:", flush=True)
            rows = Path(input[0]).read_text() if input else ""
            for path in output:
                Path(path).write_text(f"{rows}row {params.step}\\n")
"""

if not Path("Snakefile").exists():
    Path("Snakefile").write_text(RULES)
options = ["--nolock", "--rerun-incomplete", "--force-use-threads", "--scheduler=greedy"]
main(["out/15.txt", "--cores=1", *options])
