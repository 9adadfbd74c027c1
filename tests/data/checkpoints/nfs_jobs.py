"""Trainings that were written for a shared file system: `torchrun nfs_jobs.py NAME DIRECTORY`.

Each has 16 steps, saves after every second, and prints a digest of its weights. With PAUSES, it
waits to be stopped after steps 4 and 12.
"""

import hashlib
import os
import shutil
import signal
import sys
from pathlib import Path

import torch
import torch.distributed as dist

STEPS = 16
RANK = int(os.environ["RANK"])
saves = Path(sys.argv[2])
seen = []


def before_step(step):
    seen.append(step)
    if os.environ.get("PAUSES") and step in (4, 12) and step != seen[0]:
        dist.barrier()
        print(f"paused at {step}.", flush=True)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.pause()


def network():
    return torch.nn.Sequential(torch.nn.Linear(8, 8), torch.nn.Tanh(), torch.nn.Linear(8, 2))


def loss_of(model, step):
    generator = torch.Generator().manual_seed(2 * step + RANK)
    return model(torch.randn(4, 8, generator=generator)).square().mean()


def steps(model, optimizer, first):
    """Train, and yield the steps to save."""
    for step in range(first, STEPS):
        before_step(step)
        loss_of(model, step).backward()
        optimizer.step()
        optimizer.zero_grad()
        if step % 2:
            yield step + 1


def newest(pattern):
    return max((int(path.relative_to(saves).parts[0]) for path in saves.glob(pattern)), default=0)


def trainer():
    import transformers as hf

    class Pause(hf.TrainerCallback):
        def on_step_begin(self, args, state, control, **kwargs):
            before_step(state.global_step)

    config = hf.GPT2Config(vocab_size=32, n_positions=8, n_embd=16, n_layer=1, n_head=1)
    data = [{"input_ids": [1, 2, n], "labels": [1, 2, n]} for n in range(32)]
    arguments = hf.TrainingArguments(
        str(saves),
        max_steps=STEPS,
        save_steps=2,
        eval_steps=2,
        eval_strategy="steps",
        save_total_limit=2,
        load_best_model_at_end=True,
        metric_for_best_model="distance",
        greater_is_better=False,
        use_cpu=True,
        disable_tqdm=True,
    )
    job = hf.Trainer(
        model=hf.GPT2LMHeadModel(config),
        args=arguments,
        train_dataset=data,
        eval_dataset=data,
        callbacks=[Pause()],
        compute_metrics=lambda _: {"distance": abs(seen[-1] - 9)},
    )
    saves.mkdir(exist_ok=True)
    job.train(resume_from_checkpoint=hf.trainer_utils.get_last_checkpoint(saves))
    return job.model.parameters()


def accelerate():
    from accelerate import Accelerator

    accelerator = Accelerator(cpu=True)
    model = torch.nn.Sequential(network(), torch.nn.Dropout())
    model, optimizer = accelerator.prepare(model, torch.optim.Adam(model.parameters()))
    torch.manual_seed(RANK)
    if first := newest("*"):
        accelerator.load_state(saves / str(first), map_location="cpu")
    for step in steps(model, optimizer, first):
        accelerator.save_state(saves / str(step))
    return model.parameters()


def lightning():
    import lightning as pl

    class Model(pl.LightningModule):
        def __init__(self):
            super().__init__()
            self.network = network()

        def training_step(self, _batch):
            before_step(self.global_step)
            self.log("distance", abs(self.global_step - 9.0))
            return loss_of(self.network, self.global_step)

        def test_step(self, batch):
            pass

        def configure_optimizers(self):
            return torch.optim.Adam(self.parameters())

    checkpoint = pl.pytorch.callbacks.ModelCheckpoint
    callbacks = [checkpoint(saves, "best", monitor="distance"), checkpoint(saves, save_last=True)]
    devices = int(os.environ["LOCAL_WORLD_SIZE"])
    job = pl.Trainer(
        max_epochs=STEPS // 2,
        strategy="ddp",
        devices=devices,
        num_nodes=2 // devices,
        callbacks=callbacks,
        logger=False,
        enable_progress_bar=False,
    )
    model = Model()
    data = torch.utils.data.DataLoader(range(4))
    job.fit(model, data, ckpt_path="last")
    job.test(model, data, ckpt_path="best", verbose=False)
    return model.parameters()


def sharded():
    from torch.distributed.checkpoint import load, state_dict
    from torch.distributed.fsdp import fully_shard

    dist.init_process_group("gloo")
    model = fully_shard(network(), mesh=dist.init_device_mesh("cpu", (2,)))
    optimizer = torch.optim.Adam(model.parameters())

    def state(step):
        weights, moments = state_dict.get_state_dict(model, optimizer)
        return {"model_state_dict": weights, "optim_state_dict": moments, "step": step}

    def restore(path):
        loaded = state(0)
        load(loaded, checkpoint_id=path)
        step = loaded.pop("step")
        state_dict.set_state_dict(model, optimizer, **loaded)
        return step

    return model, optimizer, state, restore


def dcp_best():
    model, optimizer, state, restore = sharded()
    first = restore(saves / "latest") if (saves / "latest").exists() else 0
    for step in steps(model, optimizer, first):
        dist.checkpoint.save(state(step), checkpoint_id=saves / "latest")
        if RANK == 0 and step <= 10:
            shutil.copytree(saves / "latest", saves / "best", dirs_exist_ok=True)
        dist.barrier()
    restore(saves / "best")
    return [each.full_tensor() for each in model.parameters()]


def dcp_async():
    model, optimizer, state, restore = sharded()
    first = restore(saves / "latest") if (saves / "latest").exists() else 0
    for step in steps(model, optimizer, first):
        dist.checkpoint.async_save(state(step), checkpoint_id=saves / "partial").result()
        if RANK == 1:
            (saves / "partial").rename(saves / str(step))
            (saves / "link").symlink_to(saves / str(step))
            (saves / "link").replace(saves / "latest")
            if step > 2:
                shutil.rmtree(saves / str(step - 2))
        dist.barrier()
    return [each.full_tensor() for each in model.parameters()]


def zero_safetensors():
    from safetensors.torch import load_file, save_file
    from torch.distributed.optim import ZeroRedundancyOptimizer

    dist.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(network())
    optimizer = ZeroRedundancyOptimizer(model.parameters(), torch.optim.Adam)
    if first := newest("*/model.safetensors"):
        model.load_state_dict(load_file(saves / f"{first}/model.safetensors"))
        optimizer.optim.load_state_dict(torch.load(saves / f"{first}/{RANK}.pt", mmap=True))
    for step in steps(model, optimizer, first):
        (saves / str(step)).mkdir(exist_ok=True)
        torch.save(optimizer.optim.state_dict(), saves / f"{step}/{RANK}.pt")
        dist.barrier()
        if RANK == 1:
            save_file(model.state_dict(), saves / f"{step}/model.safetensors")
    return model.parameters()


def fabric():
    from lightning.fabric import Fabric

    devices = int(os.environ["LOCAL_WORLD_SIZE"])
    job = Fabric(strategy="ddp", devices=devices, num_nodes=2 // devices)
    job.launch()
    model = network()
    model, optimizer = job.setup(model, torch.optim.Adam(model.parameters()))
    state = {"model": model, "optimizer": optimizer, "step": 0}
    if (saves / "last.ckpt").exists():
        job.load(saves / "last.ckpt", state)
    for step in steps(model, optimizer, state["step"]):
        job.save(saves / "last.ckpt", {**state, "step": step})
    return model.parameters()


torch.manual_seed(0)
weights = b"".join(each.detach().numpy().tobytes() for each in globals()[sys.argv[1]]())
sys.stdout.write(f"from step {seen[0]}, weights {hashlib.sha256(weights).hexdigest()}\n")
dist.barrier()
dist.destroy_process_group()
