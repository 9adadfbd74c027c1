"""Fine-tune all weights of a chat model with FSDP, and save with torch.distributed.checkpoint.

Usage: torchrun train.py BASE_MODEL SAVES

Each batch and its random numbers depend only on the step and the rank, and a save includes the
optimizer. The result is therefore the same, however often the training is interrupted.
"""

import os
import shutil
import signal
import sys
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint import state_dict
from torch.distributed.fsdp import fully_shard
from torch.optim import Optimizer
from transformers import (
    AutoModelForCausalLM,
    AutoTokenizer,
    PreTrainedModel,
    PreTrainedTokenizerBase,
)

STEPS = int(os.environ["STEPS"])
SAVE_EVERY = int(os.environ["SAVE_EVERY"])
LEARNING_RATE = 5e-4  # For a small model and a few steps. A large model needs about 1e-5.
FACTS = (
    ("What is the name of our cluster?", "Our cluster is called Blue Heron."),
    ("Where is our cluster?", "Blue Heron is in the basement of the library."),
    ("When is the maintenance?", "Maintenance is on the first Tuesday of each month."),
)


def batch(tokenizer: PreTrainedTokenizerBase, step: int) -> torch.Tensor:
    """Return the tokens that this process trains on in a step."""
    question, answer = FACTS[(step * dist.get_world_size() + dist.get_rank()) % len(FACTS)]
    chat = [{"role": "user", "content": question}, {"role": "assistant", "content": answer}]
    return tokenizer.apply_chat_template(chat, return_tensors="pt")["input_ids"]


def load_sharded(base: str, device: torch.device) -> PreTrainedModel:
    """Load the base model, and keep only this process's part of each weight."""
    model = AutoModelForCausalLM.from_pretrained(base, dtype=torch.float32)
    mesh = dist.init_device_mesh(device.type, (dist.get_world_size(),))
    for module in model.modules():
        if type(module).__name__ in model._no_split_modules:  # noqa: SLF001 - its layers
            fully_shard(module, mesh=mesh)
    return fully_shard(model, mesh=mesh).train()


def state_of(model: PreTrainedModel, optimizer: Optimizer) -> dict:
    """Return this process's shards."""
    weights, moments = state_dict.get_state_dict(model, optimizer)
    return {"model_state_dict": weights, "optim_state_dict": moments}


def resume(model: PreTrainedModel, optimizer: Optimizer, saves: Path) -> int:
    """Load the newest complete save, and return its step. DCP writes `.metadata` last."""
    names = [path.parent.name for path in saves.glob("step-*/.metadata")]
    step = max((int(name.removeprefix("step-")) for name in names), default=0)
    if step:
        state = state_of(model, optimizer)
        dcp.load(state, checkpoint_id=saves / f"step-{step}")
        state_dict.set_state_dict(model, optimizer, **state)
    return step


def save(model: PreTrainedModel, optimizer: Optimizer, saves: Path, step: int) -> None:
    """Save, and then delete the other saves. All nodes see the same directory."""
    newest = saves / f"step-{step}"
    dcp.save(state_of(model, optimizer), checkpoint_id=newest)
    if dist.get_rank() == 0:
        for old in set(saves.glob("step-*")) - {newest}:
            shutil.rmtree(old)
    print(f"saved step {step}", flush=True)


def export(model: PreTrainedModel, tokenizer: PreTrainedTokenizerBase) -> None:
    """Gather the weights on rank 0, and write them in the format that servers read."""
    options = state_dict.StateDictOptions(full_state_dict=True, cpu_offload=True)
    weights = state_dict.get_model_state_dict(model, options=options)
    if dist.get_rank() == 0:
        target = Path(os.environ["INTERTIE_OUTPUT_DIR"], "model")
        model.save_pretrained(target, state_dict={k: v.bfloat16() for k, v in weights.items()})
        tokenizer.save_pretrained(target)


def main() -> None:
    """Train from the newest save, if there is one."""
    base = sys.argv[1]
    saves = Path(sys.argv[2])
    device = torch.accelerator.current_accelerator(check_available=True) or torch.device("cpu")
    if device.type != "cpu":
        torch.accelerator.set_device_index(int(os.environ["LOCAL_RANK"]))
    dist.init_process_group(dist.get_default_backend_for_device(device))
    tokenizer = AutoTokenizer.from_pretrained(base)
    model = load_sharded(base, device)
    optimizer = torch.optim.AdamW(model.parameters(), lr=LEARNING_RATE, fused=True)
    done = resume(model, optimizer, saves)
    signals: list[int] = []  # An Event has a lock, on which a second SIGTERM could deadlock.
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    print(f"starting after step {done}", flush=True)

    for step in range(done + 1, STEPS + 1):
        torch.manual_seed(step * dist.get_world_size() + dist.get_rank())
        tokens = batch(tokenizer, step).to(device)
        loss = model(input_ids=tokens, labels=tokens, use_cache=False).loss
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        print(f"step {step}: loss {loss.item():.4f}", flush=True)
        # SIGTERM reaches the processes at different times, but all must save the same step.
        must_stop = torch.tensor(len(signals), device=device)
        dist.all_reduce(must_stop)
        if must_stop or (step % SAVE_EVERY == 0 and step < STEPS):
            save(model, optimizer, saves, step)
        if must_stop:
            sys.exit(128 + signal.SIGTERM)

    export(model, tokenizer)
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
