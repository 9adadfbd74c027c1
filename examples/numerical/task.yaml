name: numerical
kind: generic
run:
  command: [python, poisson.py, --grids, "32", "64", "128", "192"]
  workdir: .
  env: {OMP_NUM_THREADS: "1", OPENBLAS_NUM_THREADS: "1", MKL_NUM_THREADS: "1"}
  timeout: 15m
resources: {cpu: 1, memory: 256MiB, disk: 50MiB}
outputs: [{path: result.json}]
tolerance: {on_disconnect: move, move_after: 8s, max_attempts: 3}
