name: chat
kind: service
run:
  workdir: server
  python: requirements.txt
  command: [sh, serve.sh]
  env: {LLAMA: /opt/llama, QUANTIZATION: Q8_0}
resources: {cpu: 1, memory: 1500MiB}
model_weights:
  - {name: model, uri: "hf://HuggingFaceTB/SmolLM2-135M-Instruct/config.json,tokenizer*.json,model.safetensors"}
service:
  models: ["smollm2:Q8_0"]
  affinity: prompt
  concurrency: 4                      # as --parallel in serve.sh
  readiness: {path: /health}
  replicas: {min: 0, max: 2}
