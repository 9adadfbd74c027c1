# Needs eight accelerators of either vendor. It writes a data set, which a later task reads.
name: prepare
run:
  command: [sh, -c, 'echo "variant $INTERTIE_VARIANT"; head -c 64M /dev/urandom > corpus']
  variants:
    - name: nvidia
      resources: {accelerators: "H100:8", cpu: 1, memory: 256MiB, disk: 200MiB}
    - name: ascend
      resources: {accelerators: "910B:8", cpu: 1, memory: 256MiB, disk: 200MiB}
outputs: [{path: corpus}]
checkpoint: {copies: 1}   # By default, a second region would get a copy of the outputs.
