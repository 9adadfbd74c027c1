name: torchrun
kind: training
run:
  image: pytorch/pytorch
  command: [torchrun, train.py]
  workdir: .
  timeout: 30m
gang: {nodes: 2}
resources: {cpu: 1, memory: 2GiB}
outputs: [{path: model.pt}]
