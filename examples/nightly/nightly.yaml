name: evaluate
schedule: {cron: "0 2 * * *", time_zone: Europe/Berlin}
run: {command: [python3, evaluate.py], workdir: .}
resources: {cpu: 0.5, memory: 256MiB}
---
name: clean-up
depends_on: [evaluate]
run_if: always
run: {command: [sh, clean-up.sh], workdir: .}
resources: {cpu: 0.5, memory: 256MiB}
