"""Rotate checkpoint-N directories with the Hugging Face Trainer."""

import os
import signal

import transformers as hf
from transformers.trainer_utils import get_last_checkpoint

directory = os.environ["INTERTIE_CHECKPOINT_DIR"]


def report(step):
    print(f"step={step} ")
    if step == 35 and os.environ["INTERTIE_RUN"] == "1":
        signal.pause()  # until the test evicts the task


class Report(hf.TrainerCallback):
    def on_step_begin(self, args, state, control, **kwargs):
        report(state.global_step)


config = hf.GPT2Config(vocab_size=32, n_positions=8, n_embd=16, n_layer=1, n_head=1)
hf.Trainer(
    model=hf.GPT2LMHeadModel(config),
    args=hf.TrainingArguments(directory, max_steps=100, save_steps=10, save_total_limit=2),
    train_dataset=[{"input_ids": [1, 2, 3], "labels": [1, 2, 3]}] * 80,
    callbacks=[Report()],
).train(resume_from_checkpoint=get_last_checkpoint(directory))
