name: large-model
kind: fine_tuning
run:
  python: requirements.txt
  command: [torchrun, train.py, "${INTERTIE_DATA_BASE}", "${INTERTIE_CHECKPOINT_DIR}"]
  workdir: .
  env: {STEPS: "16", SAVE_EVERY: "4"}
  timeout: 2h
gang: {nodes: 2, shared: [$INTERTIE_CHECKPOINT_DIR]}
resources: {cpu: 1, memory: 4GiB, disk: 4GiB}   # The disk of rank 0 holds two whole saves.
model_weights:
  - {name: base, uri: "hf://HuggingFaceTB/SmolLM2-135M-Instruct/*.json,*.jinja,*.safetensors"}
checkpoint: {write_time: 30s}
outputs: [{path: model}]
tolerance: {interruptible: true}
