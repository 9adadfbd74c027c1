# For real GPUs. The tests run this file only with a stand-in image.
name: qwen
kind: service
run:
  image: vllm/vllm-openai:v0.11.0
  entrypoint: [vllm, serve]           # the image's own differs between versions
  command: ["${INTERTIE_DATA_MODEL}", --served-model-name, Qwen/Qwen2.5-7B-Instruct, --port, "8000", --max-num-seqs, "64"]
resources: {cpu: 8, memory: 48GiB, shm: 8GiB, accelerators: "H100:1"}
model_weights: [{name: model, uri: "hf://Qwen/Qwen2.5-7B-Instruct"}]
service:
  models: [Qwen/Qwen2.5-7B-Instruct]  # as --served-model-name
  affinity: prompt
  concurrency: 64                     # as --max-num-seqs
  readiness: {path: /health, timeout: 20m}
  replicas: {min: 1, max: 4}
