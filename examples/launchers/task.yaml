name: launchers
run:
  command: [intertie-launch, mpiexec, python, sum_mpi.py]
  python: [mpi4py==4.1.2, mpich==5.0.2]
  workdir: .
  timeout: 10m
gang: {nodes: 2}
resources: {cpu: 1, memory: 1GiB}
