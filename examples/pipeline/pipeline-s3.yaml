name: preprocess
run:
  command: [python3, preprocess.py]
  workdir: code
  secrets: [AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL]
resources: {cpu: 0.25, memory: 128MiB, disk: 64MiB}
data: [{name: corpus, uri: "s3://bucket/corpus/"}]
---
name: sweep
matrix: {ORDER: [1, 2, 3], SMOOTHING: [0.05, 1]}
max_parallel: 3
run: {command: [python3, train.py, --order, "${ORDER}", --smoothing, "${SMOOTHING}"], workdir: code}
resources: {cpu: 0.25, memory: 128MiB, disk: 64MiB}
data: [{name: splits, uri: "task:preprocess/splits"}]
---
name: evaluate
run:
  command: [python3, evaluate.py]
  workdir: code
  secrets: [AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL]
resources: {cpu: 0.25, memory: 128MiB, disk: 64MiB}
data:
  - {name: models, uri: "task:sweep/model.json"}
  - {name: test, uri: "task:preprocess/test.txt"}
outputs: [{path: report.json, uri: "s3://bucket/results/"}]
