"""Scripts for Lightning, to run with -elastic. The argument names a case of cases.txt."""

import json
from pathlib import Path

import lightning
import numpy
import torch
from lightning.pytorch.callbacks import EarlyStopping, LambdaCallback, ModelCheckpoint
from lightning.pytorch.loggers import CSVLogger
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, TensorDataset
from torchmetrics.classification import MulticlassConfusionMatrix

import toy


class Classifier(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.network = toy.mlp()

    def forward(self, x):
        return self.network(x)

    def training_step(self, batch, index):
        x, y = batch
        return cross_entropy(self(x), y)

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), lr=0.01)


class AnnealedByItem(Classifier):
    """Replaces one of its temperatures after each epoch."""

    def __init__(self, temperatures):
        super().__init__()
        self.temperatures = temperatures

    def forward(self, x):
        return self.network(x) / float(self.temperatures[7])

    def on_train_epoch_end(self):
        self.temperatures[7] *= 0.7


def fit(module, validation=None, logger=False, callbacks=None):
    trainer = lightning.Trainer(
        accelerator="cpu",
        max_epochs=toy.EPOCHS,
        logger=logger,
        log_every_n_steps=5,
        callbacks=callbacks,
        enable_checkpointing=validation is not None,
        enable_progress_bar=False,
        enable_model_summary=False,
    )
    trainer.fit(module, toy.loader(), validation)


# Right scripts


def checkpoints():
    class Validated(Classifier):
        def validation_step(self, batch, index):
            x, y = batch
            self.log("validation_loss", cross_entropy(self(x), y))

    validation = DataLoader(TensorDataset(*toy.validation_points()), batch_size=50)
    callbacks = [ModelCheckpoint(monitor="validation_loss", save_last=True), EarlyStopping("validation_loss", patience=3)]
    fit(Validated(), validation, CSVLogger("logs"), callbacks)


def replaced_item():
    fit(AnnealedByItem([1.0] * 2000))


def closure():
    temperature = 1.0

    class Annealed(Classifier):
        def forward(self, x):
            return self.network(x) / temperature

        def on_train_epoch_end(self):
            nonlocal temperature
            temperature *= 0.7

    fit(Annealed())


def large_array():
    fit(AnnealedByItem(numpy.ones(1_100_000, dtype=numpy.float32)))


def outside_metric():
    confusion = MulticlassConfusionMatrix(toy.CLASSES)

    class Measured(Classifier):
        def training_step(self, batch, index):
            x, y = batch
            logits = self(x)
            confusion.update(logits, y)
            return cross_entropy(logits, y)

    fit(Measured())
    Path("confusion.json").write_text(json.dumps(confusion.compute().tolist()))


def averaged_snapshots():
    snapshots = []

    def take_snapshot(trainer, module):
        snapshots.append(torch.nn.utils.parameters_to_vector(module.parameters()).detach())

    fit(Classifier(), callbacks=[LambdaCallback(on_train_epoch_end=take_snapshot)])
    torch.save(torch.stack(snapshots).mean(0), "average.pt")


# Wrong scripts


def large_container():
    class Annealed(Classifier):
        def __init__(self):
            super().__init__()
            self.layers = {number: {"temperature": 1.0} for number in range(2000)}

        def forward(self, x):
            return self.network(x) / self.layers[7]["temperature"]

        def on_train_epoch_end(self):
            self.layers[7]["temperature"] *= 0.7

    fit(Annealed())


def huge_container():
    fit(AnnealedByItem([1.0] * 200_000))


def late_statistics():
    """The rows depend on each other only between two probes."""

    class Centred(Classifier):
        def forward(self, x):
            return self.network(x - x.mean(0) if self.current_epoch == 2 else x)

    fit(Centred())


if __name__ == "__main__":
    toy.run_case(globals())
