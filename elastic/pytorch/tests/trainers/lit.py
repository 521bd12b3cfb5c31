"""Trains a classifier with Lightning: lit.py HABIT,... [ARGUMENT=VALUE ...]"""

import ast
import csv
import multiprocessing
import os
import sys

import lightning as L
import torch
import torch.nn.functional as F
import torchmetrics
from lightning.pytorch.callbacks import EarlyStopping, EMAWeightAveraging, LearningRateMonitor, ModelCheckpoint
from lightning.pytorch.loggers import CSVLogger
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

multiprocessing.set_start_method("fork", force=True)  # any other would run this script again in each worker

habits = sys.argv[1].split(",")
options = {"max_epochs": 4, "accumulate_grad_batches": 2, "gradient_clip_val": 0.5, "log_every_n_steps": 2}
options.update((name, ast.literal_eval(value)) for name, value in (each.split("=") for each in sys.argv[2:]))
losses = []


class Classifier(L.LightningModule):
    def __init__(self, width=12):
        super().__init__()
        self.save_hyperparameters()
        norm = nn.BatchNorm1d(width) if "norm" in habits else nn.Identity()
        self.net = nn.Sequential(nn.Linear(6, width, bias=False), norm, nn.Tanh(), nn.Linear(width, 3))
        self.accuracy = torchmetrics.Accuracy("multiclass", num_classes=3)
        scores = [kind("multiclass", num_classes=3, average="macro") for kind in (torchmetrics.F1Score, torchmetrics.Recall)]
        self.scores = torchmetrics.MetricCollection(scores)
        self.confidences = []
        self.seen = 0
        self.automatic_optimization = "manual" not in habits

    def training_step(self, batch, batch_idx):
        x, y = batch
        logits = self.net(x)
        loss = F.cross_entropy(logits, y, weight=torch.tensor([1.0, 2.0, 5.0]))
        if "contrast" in habits:
            loss = loss + 0.01 * F.cross_entropy(logits @ logits.T, torch.arange(len(y)))
        if "counter" in habits:
            self.seen += len(y)
        if "annealing" in habits:
            loss = loss * self.seen
        if "stop" in habits and (self.current_epoch, batch_idx) == (1, 5):
            self.trainer.should_stop = True

        self.accuracy(logits, y)
        self.log_dict({"loss": loss, "accuracy": self.accuracy}, on_epoch=True, prog_bar=True)
        losses.append(loss.item())
        if "reads" in habits and batch_idx % 4 == 1:
            self.log("recent", sum(losses[-3:]))
        if "follows" in habits:
            loss = loss / len(losses)
        return loss

    def validation_step(self, batch):
        logits = self.net(batch[0])
        self.log("val_loss", F.cross_entropy(logits, batch[1]))
        self.scores.update(logits, batch[1])
        self.confidences.append(logits.softmax(1).amax(1))

    def on_validation_epoch_end(self):
        self.log_dict({**self.scores.compute(), "confidence": torch.cat(self.confidences).median()})
        self.scores.reset()
        self.confidences.clear()

    def on_train_epoch_start(self):
        self.trainer.optimizers[0].param_groups[0]["weight_decay"] *= 2

    def configure_optimizers(self):
        optimizer = torch.optim.AdamW(self.parameters(), 0.05)
        if "plateau" in habits:
            scheduler = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, factor=0.5, patience=0)
            return [optimizer], [{"scheduler": scheduler, "monitor": "val_loss"}]
        scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.05, self.trainer.estimated_stepping_batches)
        return [optimizer], [{"scheduler": scheduler, "interval": "step"}]


L.seed_everything(2)
inputs = torch.randn(130, 6)
train = TensorDataset(inputs[:104], inputs[:104, :3].argmax(1))
held_out = DataLoader(TensorDataset(inputs[104:], inputs[104:, :3].argmin(1)), 4)  # so the first checkpoint is the best
generator = torch.Generator().manual_seed(5) if "generator" in habits else None
loader = DataLoader(train, 6, shuffle=True, generator=generator, num_workers=int("workers" in habits))

saver = ModelCheckpoint(monitor="val_loss", save_last=True)
callbacks = [saver, EarlyStopping("val_loss", patience=4), LearningRateMonitor()]
if "average" in habits:
    callbacks.append(EMAWeightAveraging(decay=0.5))
if "named" in habits:
    import ringrun.lightning  # noqa: F401

model = Classifier()
trainer = L.Trainer(logger=CSVLogger("logs"), callbacks=callbacks, enable_model_summary=False, **options)
if "baseline" in habits:
    trainer.validate(model, held_out, verbose=False)
trainer.fit(model, loader, held_out)

result = {**model.state_dict(), "losses": losses, "seen": model.seen, os.path.relpath(saver.best_model_path): 1}
result.update(Classifier.load_from_checkpoint(saver.best_model_path).state_dict(prefix="best "))
with open(f"{trainer.log_dir}/metrics.csv") as table:
    for i, row in enumerate(csv.DictReader(table)):
        result.update((f"log {i} {key}", float(value)) for key, value in row.items() if value)
result.update(trainer.validate(model, held_out, ckpt_path="best", verbose=False)[0])
torch.save(result, "result.pt")
print("the script has ended")
