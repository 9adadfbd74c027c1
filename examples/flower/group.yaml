name: hub
run:
  python: ["flwr==1.47.0", torch, scikit-learn]
  command: [sh, hub.sh]
  workdir: .
  env: {ROUNDS: "10", WORKERS: "2", FLWR_TELEMETRY_ENABLED: "0", FLWR_DISABLE_UPDATE_CHECK: "1"}
  timeout: 1h
resources: {cpu: 1, memory: 1GiB}
outputs: [{path: model.pt}]
---
name: workers
array: 2
connect: [{task: hub, port: 9092}]
placement: {spread: true}
run:
  python: ["flwr==1.47.0", torch, scikit-learn]
  command: [flower-supernode, --insecure, --superlink, "127.0.0.1:9092", --node-config, "shard=${INTERTIE_ARRAY_INDEX}"]
  env: {FLWR_TELEMETRY_ENABLED: "0", FLWR_DISABLE_UPDATE_CHECK: "1"}
  variants:
    - name: h100
      when: {vendor: [nvidia]}
      env: {BATCH_SIZE: "64"}
      resources: {cpu: 1, memory: 1GiB, accelerators: "H100:1"}
    - name: ascend   # A real 910B also needs an image with CANN, and torch-npu in `python`.
      when: {vendor: [huawei]}
      env: {BATCH_SIZE: "32"}
      resources: {cpu: 1, memory: 1GiB, accelerators: {count: 1, model: [910B], runtime: any}}
tolerance: {interruptible: true}
