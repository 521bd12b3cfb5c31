"""Trains a language model with pytorch_lightning and a data module: lit_text.py HABIT,... [ARGUMENT=VALUE ...]"""

import ast
import os
import sys
import time

import pytorch_lightning as pl
import torch
import transformers
from pytorch_lightning.callbacks import ModelCheckpoint, TQDMProgressBar
from torch.utils.data import DataLoader, IterableDataset

habits = sys.argv[1].split(",")
options = {"max_steps": 30, "log_every_n_steps": 1, "ckpt_path": None}
options.update((name, ast.literal_eval(value)) for name, value in (each.split("=", 1) for each in sys.argv[2:]))
checkpoint = options.pop("ckpt_path")


class Stream(IterableDataset):
    def __init__(self, rows):
        self.rows = rows

    def __iter__(self):
        return iter(self.rows)


class Texts(pl.LightningDataModule):
    def prepare_data(self):
        if not os.path.exists("tokens.pt"):
            torch.save(torch.randint(16, (90, 7), generator=torch.Generator().manual_seed(0)).sort().values, "tokens.pt")

    def setup(self, stage):
        self.rows = [{"input_ids": row, "labels": row.where(row < 12, -100), "name": "a"} for row in torch.load("tokens.pt")]

    def train_dataloader(self):
        rows = self.rows[:70]
        return DataLoader(Stream(rows), 6) if "stream" in habits else DataLoader(rows, 6, shuffle=True)

    def val_dataloader(self):
        return [DataLoader(self.rows[70:80], 4), DataLoader(Stream(self.rows[80:]), 3)]


class Writer(pl.LightningModule):
    def __init__(self):
        super().__init__()
        no_dropout = {"resid_pdrop": 0.0, "embd_pdrop": 0.0, "attn_pdrop": 0.0}
        self.gpt = transformers.GPT2LMHeadModel(transformers.GPT2Config(vocab_size=16, n_embd=24, n_layer=1, **no_dropout))

    def forward(self, batch):
        batch.pop("name")
        return self.gpt(**batch).loss

    def training_step(self, batch, batch_idx):
        if batch_idx == 4:
            return None
        loss = self(batch)
        self.log("loss", loss, sync_dist=True, on_epoch=True, batch_size=len(batch["labels"]))
        return {"loss": loss, "first": batch["input_ids"][:, 0]}

    def validation_step(self, batch, batch_idx, dataloader_idx=0):
        self.log("val_loss", self(batch), batch_size=len(batch["labels"]))

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), 0.02, momentum=0.5)
        return [optimizer], [torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.7)]


class History(pl.Callback):
    def __init__(self):
        self.numbers = []

    def on_train_batch_start(self, *_):
        self.began = time.monotonic()

    def on_train_batch_end(self, trainer, module, outputs, batch, batch_idx):
        if outputs:
            self.numbers += [outputs["loss"].item(), *outputs["first"].tolist(), trainer.global_step, trainer.current_epoch]


if "unseeded" not in habits:
    torch.manual_seed(0)
if "scaler" in habits:
    scaler = torch.amp.GradScaler("cpu", init_scale=2.0**19, growth_interval=4)
    options["plugins"] = pl.plugins.MixedPrecision("16-mixed", "cpu", scaler)

model, history = Writer(), History()
callbacks = [history, TQDMProgressBar(), ModelCheckpoint("kept", "{step}", every_n_train_steps=6, save_top_k=-1)]
trainer = pl.Trainer(callbacks=callbacks, **options)
trainer.fit(model, datamodule=Texts(), ckpt_path=checkpoint)

result = {**model.state_dict(), **trainer.callback_metrics, "history": history.numbers}
if not checkpoint:  # a newcomer would also have a copy of that
    result.update(dict.fromkeys([*os.listdir("kept"), os.path.relpath(trainer.log_dir)], 0))
torch.save(result, "result.pt")
print("the script has ended")
