# The task, its code and its results stay in the EU, although the federation of regions.toml is in
# China. As a user in Frankfurt: intertie --context eu-frankfurt submit eu-only.yaml --follow
name: eu-only
kind: generic
run:
  command: [python, poisson.py, --grids, "32", "64", "128"]
  workdir: ../numerical
  env: {OMP_NUM_THREADS: "1", OPENBLAS_NUM_THREADS: "1", MKL_NUM_THREADS: "1"}
  timeout: 5m
resources: {cpu: 1, memory: 256MiB, disk: 50MiB}
outputs: [{path: result.json}]
tolerance: {on_disconnect: move, move_after: 8s, max_attempts: 3}
residency: {within: [EU]}
