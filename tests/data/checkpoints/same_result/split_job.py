"""The first step of a pipeline. It writes 10,101 small files to the work directory."""

from pathlib import Path

for name in ("train", "test"):
    Path(name).mkdir()
for step in range(16):
    print(f"step {step}:", flush=True)
    for number in range(step, 10_101, 16):
        directory = "test" if number < 100 else "train"
        Path(directory, f"{number}.sample").write_text(str(number))
