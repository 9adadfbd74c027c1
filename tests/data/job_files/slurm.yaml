# --array=1-10%4, --gres, --cpus-per-task, --mem, --time, --dependency=afterok and a virtual environment.
name: seeds
indexes: 1-10
max_parallel: 4
depends_on: [preprocess]
run:
  python: uv.lock
  workdir: .
  env:
    SLURM_ARRAY_TASK_ID: "${INTERTIE_ARRAY_INDEX}"
    PYTHONPATH: "${INTERTIE_WORK_DIR}/lib:${PYTHONPATH}"
  shell: true
  command: python train.py --seed $SLURM_ARRAY_TASK_ID --data $INTERTIE_DATA_IMAGENET
  timeout: 12h
resources: {accelerators: "V100:1", cpu: 8, memory: 32GiB}
data: [{name: imagenet, uri: "volume:datasets/imagenet"}]
