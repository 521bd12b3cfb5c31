"""Trains a regression with Lightning, with habits that surround the update: lit_habits.py HABIT,..."""

import atexit
import contextlib
import os
import signal
import sys
import tempfile
import time
import types
from pathlib import Path

import lightning as L
import torch
import torch.nn.functional as F
from lightning.pytorch.callbacks import ModelCheckpoint
from lightning.pytorch.cli import SaveConfigCallback
from lightning.pytorch.loggers import TensorBoardLogger
from lightning.pytorch.tuner import Tuner
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from torch.utils.data import DataLoader, TensorDataset
from torchmetrics import CatMetric, MeanSquaredError, MetricCollection

habits = sys.argv[1].split(",")


class Regression(L.LightningModule):
    def __init__(self):
        super().__init__()
        self.line = torch.nn.Linear(4, 1)
        self.errors = {"train": [MetricCollection({"mse": MeanSquaredError(), "rmse": MeanSquaredError(squared=False)})]}
        hidden = CatMetric()
        self.targets = lambda: hidden

    def setup(self, stage):
        self.factor = self.trainer.strategy.broadcast(0.5 if self.trainer.is_global_zero else None)

    def training_step(self, batch, index):
        x, y = batch
        if "centres" in habits and self.global_step >= 15:
            x = x - x.mean(0)
        loss = F.mse_loss(self.line(x), y)
        self.log("loss", loss)
        if "metrics" in habits:
            self.errors["train"][0].update(self.line(x), y)
        if "zero" in habits and index == 1:
            self.logger.experiment.add_scalar("direct", loss, self.global_step)
        if "spread" in habits:
            self.log("spread", y.max() - y.min())
        return loss * self.factor

    def validation_step(self, batch, index):
        x, y = batch
        self.log("held_out", F.mse_loss(self.line(x), -y if "worse" in habits else y))
        if "metrics" in habits:
            self.targets()(y)
        if "zero" in habits and index == 1 and self.trainer.is_global_zero:
            self.logger.experiment.add_scalar("example", y.sum(), self.global_step)

    def on_validation_epoch_end(self):
        if "metrics" in habits:
            self.log_dict({**self.errors["train"][0].compute(), "rows": float(len(self.targets().compute()))})
            self.targets().reset()
        if "zero" in habits:
            if self.trainer.is_global_zero:
                self.trainer.save_checkpoint(f"{root}/guarded-{self.current_epoch}.ckpt")
                self.trainer.should_stop = self.current_epoch == 2
            self.trainer.save_checkpoint(f"{root}/common-{self.current_epoch}.ckpt")

    def lr_scheduler_step(self, scheduler, metric):
        if "alone" in habits and self.global_step == 7 and not self.trainer.is_global_zero:
            self.trainer.fit_loop.epoch_loop.max_steps = 7
        if "frozen" in habits and self.global_step == 7 and os.environ.get("RINGRUN_SLOT") == "2":
            print("suspending the group", os.getpgid(0), flush=True)
            os.killpg(0, signal.SIGSTOP)

    def on_train_end(self):
        if "crash" in habits:
            raise ValueError("the disk is full")

        # The rest lasts until a replacement asks to be admitted; see sitecustomize.py.
        while "FAULTS" in os.environ and "slow" in habits and not os.path.exists("entering"):
            time.sleep(0.01)

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), 0.1)
        return [optimizer], [{"scheduler": torch.optim.lr_scheduler.StepLR(optimizer, 99), "interval": "step"}]


torch.manual_seed(3)
inputs = torch.randn(40, 4)
loader = DataLoader(TensorDataset(inputs, inputs[:, :1] * 3), 8)
root = Path(tempfile.mkdtemp(dir=".") if "dated" in habits else "out")

callbacks = [ModelCheckpoint(root / "kept", monitor="held_out", save_last="last" in habits)]
if "cli" in habits:
    callbacks.append(SaveConfigCallback(types.SimpleNamespace(save=lambda _, path, **__: Path(path).touch()), {}))
options = {"max_epochs": 4, "log_every_n_steps": 1, "num_sanity_val_steps": 0, "enable_progress_bar": False}
trainer = L.Trainer(default_root_dir=root, logger=TensorBoardLogger(root), callbacks=callbacks, **options)
model = Regression()
if "tuner" in habits:
    model.lr = 0.1
    Tuner(trainer).lr_find(model, loader)

atexit.register(print, "the exit handler runs", flush=True)
with contextlib.ExitStack() as stack:
    stack.callback(print, "the finally clause runs")
    trainer.fit(model, loader, loader, ckpt_path="last" if "last" in habits else None)

result = {name: value.clone() for name, value in model.state_dict().items()}
result.update((path.name, 0) for path in [*root.rglob("*.ckpt"), *root.rglob("config.yaml")])
board = EventAccumulator(trainer.log_dir, purge_orphaned_data=False).Reload()
for tag in set(board.Tags()["scalars"]) - {"hp_metric"}:
    points = sorted((each.step, each.value) for each in board.Scalars(tag))
    result[f"{len(points)} points of {tag}"] = [value for _, value in points]
result.update(trainer.validate(model, loader, ckpt_path="best", verbose=False)[0])
torch.save(result, "result.pt")
print("the script has ended")
