name: tuned
kind: service
run:
  python: requirements.txt
  command: [transformers, serve, tuned, --host, 0.0.0.0, --port, "${PORT}"]
  workdir: .
resources: {cpu: 1, memory: 3GiB}
model_weights: [{name: model, uri: "task:large-model/model", path: tuned}]
service:
  models: [tuned]                     # The server names the model after its directory.
  readiness: {path: /health}
