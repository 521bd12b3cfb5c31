"""Lightning with validation, a log, and the best checkpoints."""

import argparse
import multiprocessing
import os

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from lightning.pytorch.loggers import CSVLogger
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

multiprocessing.set_start_method("fork", force=True)  # any other would run this script again in each worker

parser = argparse.ArgumentParser()
parser.add_argument("--epochs", type=int, default=4)
parser.add_argument("--workers", type=int, default=1)
parser.add_argument("--resume", action="store_true")
options = parser.parse_args()


class Classifier(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(32, 256), nn.BatchNorm1d(256), nn.Tanh(), nn.Dropout(0.1), nn.Linear(256, 5))

    def on_fit_start(self):
        print(f"rank {self.global_rank} is process {os.getpid()}")

    def on_train_epoch_start(self):
        torch.manual_seed(self.current_epoch)  # Lightning's checkpoints do not hold the random numbers for dropout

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
    return DataLoader(TensorDataset(inputs, inputs[:, :5].argmax(1)), 16, generator=torch.Generator(), **options)


lightning.seed_everything(0)
model = Classifier()
trainer = lightning.Trainer(
    accelerator="cpu",
    devices=int(os.environ["LOCAL_WORLD_SIZE"]),
    strategy="ddp",
    max_epochs=options.epochs,
    logger=CSVLogger("logs"),
    log_every_n_steps=10,
    callbacks=[ModelCheckpoint(monitor="error", save_top_k=2, save_last=True)],
)
checkpoint = "logs/lightning_logs/version_0/checkpoints/last.ckpt" if options.resume else None
training = loader(1920, shuffle=True, num_workers=options.workers, persistent_workers=options.workers > 0)
trainer.fit(model, training, loader(192), ckpt_path=checkpoint)
torch.save(model.state_dict(), f"model-{trainer.global_rank}.pt")
