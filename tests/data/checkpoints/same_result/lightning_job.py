"""Lightning with its default logger. It handles SIGTERM, and writes each save under two names."""

import os
from pathlib import Path

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint

directory = os.environ["INTERTIE_CHECKPOINT_DIR"]
output = Path(os.environ["INTERTIE_OUTPUT_DIR"])


class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)

    def training_step(self, batch):
        print(f"step {self.global_step}:", flush=True)
        loss = self.layer(batch).square().mean()
        self.log("loss", loss)
        return loss

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters())


lightning.seed_everything(0)
model = Model()
lightning.Trainer(
    default_root_dir=directory,
    callbacks=[ModelCheckpoint(directory, save_last=True)],
    max_epochs=8,
    log_every_n_steps=1,
).fit(model, torch.utils.data.DataLoader(torch.randn(2, 4)), ckpt_path="last")
(output / "weights.txt").write_text(str(model.layer.weight.tolist()))
