# Runs in the cheapest region. If it is interrupted, it resumes from its checkpoint elsewhere.
name: cheapest
kind: training
run:
  command: [python, train.py, --epochs, "40", --copies, "6", --pace, "0.5"]
  workdir: ../digits-training
  env: {OMP_NUM_THREADS: "1", OPENBLAS_NUM_THREADS: "1", MKL_NUM_THREADS: "1"}
  timeout: 5m
resources: {cpu: 1, memory: 512MiB, disk: 200MiB}
checkpoint: {interval: 1s}
outputs: [{path: metrics.json}]
estimate: {duration: 20s}
tolerance: {interruptible: true, on_disconnect: move, move_after: 8s, max_attempts: 3}
objective: cost
