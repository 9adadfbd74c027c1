# An indexed Job with imagePullSecrets, command and args, a volume, limits and backoffLimit.
name: embed
labels: {app: embed}
array: 20
max_parallel: 4
run:
  image: ghcr.io/team/embed:1.4
  image_pull_secret: GHCR
  entrypoint: [python, -m, embed]
  command: [--shards, "20"]
  env: {JOB_COMPLETION_INDEX: "${INTERTIE_ARRAY_INDEX}"}
  secrets: [DATABASE_URL]
  timeout: 1h
resources: {cpu: 500m, memory: 4GiB, shm: 1GiB, accelerators: {count: 1}}
data: [{name: documents, uri: "volume:documents"}]
tolerance: {max_attempts: 5, retry_on_exit_codes: [1]}
