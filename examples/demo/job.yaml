# A short task that every region can run. The demo adds one field at a time, with --set.
name: job
run:
  command: [sh, -c, 'if [ -e data/corpus ]; then wc -c < data/corpus; fi; sleep 1']
resources: {cpu: 1, memory: 256MiB, disk: 200MiB}
estimate: {duration: 2s}
