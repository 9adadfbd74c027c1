name: prepare
run: {command: [python, prepare.py], workdir: ., python: requirements.txt}
data: [{name: reviews, uri: "hf://datasets/SetFit/sst2/train.jsonl"}]
---
name: sweep
matrix: {C: [0.1, 1]}
run: {command: [python, train.py], workdir: ., python: requirements.txt}
data: [{name: train, uri: "task:prepare/train.json"}]
---
name: evaluate
run: {command: [python, evaluate.py], workdir: ., python: requirements.txt}
data:
  - {name: models, uri: "task:sweep"}
  - {name: validation, uri: "task:prepare/validation.json"}
