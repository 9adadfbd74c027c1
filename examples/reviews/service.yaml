name: sentiment
kind: service
run: {command: [python, serve.py], workdir: ., python: requirements.txt}
model_weights: [{name: model, uri: "task:evaluate/best.joblib"}]
service: {models: [sentiment]}
