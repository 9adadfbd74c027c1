name: train
kind: training
run:
  workdir: ../digits-training
  # --pace stretches each epoch, so that there is time to break the GPU.
  command: [python, train.py, --epochs, "50", --copies, "4", --checkpoint-every, "4", --pace, "0.4"]
  env: {OMP_NUM_THREADS: "1", OPENBLAS_NUM_THREADS: "1"}
resources: {accelerators: "H100:1", cpu: 1, memory: 512MiB, disk: 200MiB}
estimate: {duration: 30s}
checkpoint: {interval: 5s}
outputs: [{path: model.npz}, {path: metrics.json}]
