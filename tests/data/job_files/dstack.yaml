# type: task, with python, env, commands, resources (gpu memory, shm_size), max_duration and max_price.
name: trl-train
run:
  python: {version: 3.12, requirements: [trl, peft, bitsandbytes]}
  workdir: .
  secrets: [HF_TOKEN]
  shell: true
  command: trl sft --config sft.yaml --output_dir $INTERTIE_OUTPUT_DIR
  timeout: 6h
resources: {accelerators: {count: 1, memory: 24GiB}, memory: 32GiB, shm: 16GiB, disk: 100GiB}
budget: {per_hour: 3 EUR}
