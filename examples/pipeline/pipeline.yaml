name: preprocess
run: {command: [python3, preprocess.py], workdir: code}
resources: {cpu: 0.25, memory: 128MiB, disk: 64MiB}
data: [{name: corpus, uri: "file:corpus.txt"}]
---
name: sweep
matrix: {ORDER: [1, 2, 3], SMOOTHING: [0.05, 1]}
max_parallel: 3
run: {command: [python3, train.py, --order, "${ORDER}", --smoothing, "${SMOOTHING}"], workdir: code}
resources: {cpu: 0.25, memory: 128MiB, disk: 64MiB}
data: [{name: splits, uri: "task:preprocess/splits"}]
---
name: evaluate
run: {command: [python3, evaluate.py], workdir: code}
resources: {cpu: 0.25, memory: 128MiB, disk: 64MiB}
data:
  - {name: models, uri: "task:sweep/model.json"}
  - {name: test, uri: "task:preprocess/test.txt"}
