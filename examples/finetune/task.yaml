name: finetune
kind: fine_tuning
run:
  python: requirements.txt
  command: [python, train.py]
  workdir: .
  env: {HF_HOME: "${INTERTIE_SCRATCH}/hf", MODEL: "${INTERTIE_DATA_BASE}"}
  timeout: 1h
resources: {cpu: 1, memory: 2GiB, disk: 4GiB}
model_weights: [{name: base, uri: "hf://sentence-transformers/all-MiniLM-L6-v2"}]
checkpoint: {interval: 10s}
outputs: [{path: model}]
tolerance: {interruptible: true}
