"""A tiny chat model with random weights, with which `examples/large-model` runs in seconds."""

import os
import subprocess
from pathlib import Path

ML_PYTHON = os.environ.get("INTERTIE_TEST_ML_PYTHON", "")
_PROGRAM = """
import sys, tokenizers, transformers as hf
hf.set_seed(0)
letters = {chr(code): code for code in range(128)}
tokenizer = tokenizers.Tokenizer(tokenizers.models.BPE(letters, []))
template = "{% for each in messages %}{{ each.content }}|{% endfor %}"
hf.PreTrainedTokenizerFast(
    tokenizer_object=tokenizer, eos_token="|", chat_template=template
).save_pretrained(sys.argv[1])
config = hf.LlamaConfig(
    vocab_size=128, hidden_size=64, intermediate_size=128, num_hidden_layers=2,
    num_attention_heads=2, tie_word_embeddings=True, attention_dropout=0.1,
)
hf.LlamaForCausalLM(config).save_pretrained(sys.argv[1])
"""


def write_tiny_model(directory: Path) -> None:
    """Write the model and its tokenizer. A save of its training has about 1 MiB."""
    subprocess.run([ML_PYTHON, "-c", _PROGRAM, str(directory)], check=True)
