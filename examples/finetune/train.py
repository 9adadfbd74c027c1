"""Fine-tune a small encoder to classify sentiment, with the stock Hugging Face Trainer.

The program knows nothing about Intertie except two directories. It has no signal handler.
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


def main() -> None:
    """Train from the newest checkpoint, if there is one, and save the model."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--steps", type=int, default=300)
    steps = parser.parse_args().steps
    checkpoints = os.environ["INTERTIE_CHECKPOINT_DIR"]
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
            save_total_limit=2,
            logging_steps=10,
            dataloader_num_workers=2,
            dataloader_persistent_workers=True,
            disable_tqdm=True,
        ),
        train_dataset=examples,
        processing_class=tokenizer,
    )
    last = get_last_checkpoint(checkpoints)
    print(f"starting from {last or 'the base model'}")
    trainer.train(resume_from_checkpoint=last)
    trainer.save_model(f"{os.environ['INTERTIE_OUTPUT_DIR']}/model")
    print(f"finished at step {trainer.state.global_step}")


if __name__ == "__main__":
    main()
