name: ray-cluster
run:
  python: {requirements: [ray==2.61.0], version: "3.14"}  # Ray has no build for 3.15.
  command: [python, cluster.py]
  workdir: .
  env: {RAY_AUTH_MODE: token}
  secrets: [RAY_AUTH_TOKEN]
  timeout: 30m
gang: {nodes: 2}
resources: {cpu: 1, memory: 2GiB}
