# As task.yaml, but it saves to the site's shared file system.
name: large-model
kind: fine_tuning
run:
  python: requirements.txt
  command: [torchrun, train.py, "${INTERTIE_DATA_BASE}", "${INTERTIE_DATA_SAVES}/${EXPERIMENT}"]
  workdir: .
  env: {STEPS: "16", SAVE_EVERY: "4", EXPERIMENT: large-model-1}   # The same name resumes.
  timeout: 2h
gang: {nodes: 2}
resources: {cpu: 1, memory: 4GiB, disk: 1GiB}   # The disk holds only the result.
model_weights:
  - {name: base, uri: "hf://HuggingFaceTB/SmolLM2-135M-Instruct/*.json,*.jinja,*.safetensors"}
data: [{name: saves, uri: "volume:scratch", mode: write}]
checkpoint: {write_time: 30s}
outputs: [{path: model}]
tolerance: {interruptible: true}
