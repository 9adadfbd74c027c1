# A colleague's job. It names no region, so it goes to the home of its project.
name: own-work
run: {command: [sleep, 1d]}
resources: {accelerators: "H100:1", cpu: 0.1, memory: 64MiB, disk: 16MiB}
estimate: {duration: 24h}
