"""Lightning with validation, a log, and the best checkpoints."""

import argparse
import os

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from lightning.pytorch.loggers import CSVLogger
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

parser = argparse.ArgumentParser()
parser.add_argument("--epochs", type=int, default=4)


class Classifier(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(32, 256), nn.BatchNorm1d(256), nn.Tanh(), nn.Dropout(0.1), nn.Linear(256, 5))

    def on_fit_start(self):
        print(f"rank {self.global_rank} is process {os.getpid()}")

    def training_step(self, batch):
        loss = nn.functional.cross_entropy(self.layers(batch[0]), batch[1])
        self.log("loss", loss)
        return loss

    def validation_step(self, batch):
        self.log("error", nn.functional.cross_entropy(self.layers(batch[0]), batch[1]), sync_dist=True)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.01, momentum=0.9)


def loader(count, **options):
    inputs = torch.randn(count, 32)
    return DataLoader(TensorDataset(inputs, inputs[:, :5].argmax(1)), 16, **options)


lightning.seed_everything(0)
model = Classifier()
trainer = lightning.Trainer(
    accelerator="cpu",
    devices=int(os.environ["LOCAL_WORLD_SIZE"]),
    strategy="ddp",
    max_epochs=parser.parse_args().epochs,
    logger=CSVLogger("logs"),
    log_every_n_steps=10,
    callbacks=[ModelCheckpoint(monitor="error", save_top_k=2, save_last=True)],
)
trainer.fit(model, loader(1920, shuffle=True, num_workers=1, persistent_workers=True), loader(192))
torch.save(model.state_dict(), f"model-{trainer.global_rank}.pt")
