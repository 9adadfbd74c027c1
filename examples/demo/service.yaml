name: digits
kind: service
run:
  workdir: server
  python: [numpy==2.4.6, starlette==1.11.2, uvicorn==0.58.0]
  command: [python, app.py]
  network: none
resources: {cpu: 1, memory: 256MiB, disk: 50MiB}
model_weights: [{name: model, uri: "task:train-digits/model.npz"}]
residency: {within: [suzhou-park]}    # requests never leave the campus
service:
  concurrency: 2                      # a third request at the same time goes to the next replica
  idempotent: true
  queue_timeout: 30s
  replicas:
    regions:
      - {name: suzhou-edge, min: 1, max: 1}
      - {name: suzhou-core, min: 1, max: 1}
