# A training job that must stay on the campus. It starts at the edge, checkpoints every second, and
# moves to the core if the edge region fails.
name: campus-training
kind: training
run:
  command: [python, train.py, --epochs, "70", --copies, "6", --pace, "0.5"]
  workdir: ../digits-training
  env: {OMP_NUM_THREADS: "1", OPENBLAS_NUM_THREADS: "1", MKL_NUM_THREADS: "1"}
  timeout: 10m
resources: {cpu: 1, memory: 512MiB, disk: 200MiB}
checkpoint: {interval: 1s}
outputs: [{path: model.npz}, {path: metrics.json}]
residency: {within: [suzhou-park]}
placement: {prefer: [suzhou-edge], spill_after: 3s}
tolerance: {on_disconnect: move, move_after: 8s, max_attempts: 3}
