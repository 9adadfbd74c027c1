"""Save with Lightning, whose logger writes to the same directory all the time."""

import os
import signal

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint

directory = os.environ["INTERTIE_CHECKPOINT_DIR"]


def report(step):
    print(f"step={step} ")
    if step == 35 and os.environ["INTERTIE_RUN"] == "1":
        signal.pause()  # until the test evicts the task


class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)

    def training_step(self, batch):
        report(self.global_step)
        loss = self.layer(batch).square().mean()
        self.log("loss", loss)
        return loss

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters())


lightning.Trainer(
    default_root_dir=directory,
    callbacks=[ModelCheckpoint(directory, save_last=True)],
    max_epochs=10,
    log_every_n_steps=1,
    enable_progress_bar=False,
).fit(Model(), torch.utils.data.DataLoader(torch.randn(10, 4)), ckpt_path="last")
