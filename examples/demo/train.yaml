name: train-digits
kind: training
run:
  workdir: ../digits-training
  python: [numpy==2.4.6, scikit-learn==1.9.1, scipy==1.17.1]
  # --pace stretches each epoch, so that there is time to break things.
  command: [python, train.py, --epochs, "60", --copies, "4", --pace, "0.4"]
  network: none
  timeout: 10m
resources: {accelerators: "H100:1", cpu: 1, memory: 512MiB, disk: 200MiB}
residency: {within: [CN]}    # code, checkpoints, logs and the model stay in China
estimate: {duration: 30s}
checkpoint: {interval: 1s}
tolerance: {interruptible: true}
outputs: [{path: model.npz}, {path: metrics.json}, {path: test.npz}]
