"""The Hugging Face Trainer as in its tutorial: it never resumes, and leaves its model in place."""

import os

import transformers as hf

directory = os.environ["INTERTIE_CHECKPOINT_DIR"]


class Report(hf.TrainerCallback):
    def on_step_begin(self, args, state, control, **kwargs):
        print(f"step {state.global_step}:", flush=True)


hf.set_seed(1)
config = hf.GPT2Config(vocab_size=32, n_positions=8, n_embd=16, n_layer=1, n_head=1)
trainer = hf.Trainer(
    model=hf.GPT2LMHeadModel(config),
    args=hf.TrainingArguments(directory, max_steps=16, save_steps=2, save_total_limit=2),
    train_dataset=[{"input_ids": [1, 2, n], "labels": [1, 2, n]} for n in range(32)],
    callbacks=[Report()],
)
trainer.train()
trainer.save_model()
