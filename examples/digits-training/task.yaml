name: digits-training
kind: training
run:
  command: [python, train.py, --epochs, "40"]
  workdir: .
  env: {OMP_NUM_THREADS: "1", OPENBLAS_NUM_THREADS: "1", MKL_NUM_THREADS: "1"}
  timeout: 5m
resources: {cpu: 1, memory: 512MiB, disk: 200MiB}
checkpoint: {interval: 1s}
outputs: [{path: model.npz}, {path: metrics.json}, {path: test.npz}]
tolerance: {on_disconnect: move, move_after: 8s, max_attempts: 3}
