"""Fine-tune a small encoder to classify sentiment, with the stock Hugging Face Trainer.

The program knows nothing about Intertie except two directories. The Trainer saves at SIGTERM.
"""

import argparse
import itertools
import os

import transformers as hf
from transformers.trainer_utils import get_last_checkpoint

SUBJECTS = ("The film", "This book", "Our hotel", "The concert", "My meal", "The lecture")
ADVERBS = ("really", "rather", "quite", "truly")
ADJECTIVES = (
    ("dull", "awful", "boring", "poor", "dreadful"),
    ("great", "lovely", "superb", "fun", "wonderful"),
)


class SeedEachStep(hf.TrainerCallback):
    """Optional: makes a resumed training end with exactly the same weights.

    At SIGTERM, the Trainer can save within a step. It would repeat that step with other dropout.
    """

    def on_step_begin(
        self, args: hf.TrainingArguments, state: hf.TrainerState, *_: object, **__: object
    ) -> None:
        """Derive the step's random numbers from its number."""
        hf.set_seed(args.seed + state.global_step)


def main() -> None:
    """Train from the newest checkpoint, if there is one, and save the model."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--steps", type=int, default=300)
    steps = parser.parse_args().steps
    checkpoints = os.environ["INTERTIE_CHECKPOINT_DIR"]
    hf.set_seed(0)  # For the new layer of the classifier.
    tokenizer = hf.AutoTokenizer.from_pretrained(os.environ["MODEL"])
    examples = [
        {**tokenizer(f"{subject} was {adverb} {adjective}."), "label": label}
        for label, adjectives in enumerate(ADJECTIVES)
        for subject, adverb, adjective in itertools.product(SUBJECTS, ADVERBS, adjectives)
    ]
    trainer = hf.Trainer(
        model=hf.AutoModelForSequenceClassification.from_pretrained(os.environ["MODEL"]),
        args=hf.TrainingArguments(
            checkpoints,
            max_steps=steps,
            save_steps=50,
            save_total_limit=1,  # Each save that is kept must move with the task.
            enable_jit_checkpoint=True,
            logging_steps=10,
            dataloader_num_workers=2,
            dataloader_persistent_workers=True,
            disable_tqdm=True,
        ),
        train_dataset=examples,
        processing_class=tokenizer,
        callbacks=[SeedEachStep()],
    )
    last = get_last_checkpoint(checkpoints)
    print(f"starting from {last or 'the base model'}")
    trainer.train(resume_from_checkpoint=last)
    if trainer.state.global_step < steps:  # `train` also returns after SIGTERM.
        raise SystemExit(f"interrupted at step {trainer.state.global_step}")
    trainer.save_model(f"{os.environ['INTERTIE_OUTPUT_DIR']}/model")
    print(f"finished at step {trainer.state.global_step}")


if __name__ == "__main__":
    main()
