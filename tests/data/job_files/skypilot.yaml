# num_nodes, resources (accelerators, image_id, use_spot), envs, secrets, file_mounts, setup and run.
name: llama-lora
kind: fine_tuning
run:
  image: nvcr.io/nvidia/pytorch:25.01-py3
  python: requirements.txt
  workdir: .
  env: {MODEL_SIZE: 8B, WANDB_DIR: "${INTERTIE_OUTPUT_DIR}"}
  secrets: [HF_TOKEN, WANDB_API_KEY]
  setup: |
    git clone --depth 1 https://github.com/pytorch/examples
    python prepare.py
  shell: true
  command: |
    torchrun train.py --size $MODEL_SIZE --data $INTERTIE_DATA_CORPUS \
      --output $INTERTIE_CHECKPOINT_DIR
resources: {accelerators: "A100:8", cpu: 32, memory: 256GiB, disk: 512GiB}
gang: {nodes: 2}
data: [{name: corpus, uri: "s3://datasets/corpus/"}]
tolerance: {interruptible: true, max_attempts: 10}
