"""Right uses of ringrun.Replica. The argument names a case of cases.txt."""

import csv
import itertools
import json
import logging
import math
import time
from datetime import datetime
from pathlib import Path

import torch
from torch import nn
from torch.nn.functional import cross_entropy, mse_loss, softplus
from torch.utils.data import DataLoader, TensorDataset

import ringrun
import toy


def train(model, optimizer, loader, dtype=torch.float32, **options):
    replica = ringrun.Replica(model, optimizer)
    for x, y in replica.batches(loader, epochs=toy.EPOCHS, **options):
        if replica.backward(cross_entropy(model(x.to(dtype)), y)):
            replica.step()
    replica.save(lambda: torch.save(model.state_dict(), "model.pt"))


def plain():
    model = toy.mlp()
    train(model, toy.sgd(model), toy.loader())


def unseeded_adam_with_logs():
    torch.seed()
    model = toy.mlp()
    replica = ringrun.Replica(model, torch.optim.Adam(model.parameters(), lr=0.01))
    logging.basicConfig(filename="train.log", format="%(asctime)s %(message)s", level=logging.INFO)
    start = time.time()

    def append_row():
        with open("metrics.csv", "a", newline="") as file:
            csv.writer(file).writerow([replica.steps, replica.loss])

    with open("progress.txt", "w") as progress:
        for x, y in replica.batches(toy.loader(), epochs=toy.EPOCHS):
            if replica.backward(cross_entropy(model(x), y)):
                replica.step()
                print(f"step {replica.steps}: loss {replica.loss:.4f}", file=progress, flush=True)
                if replica.ends_epoch:
                    logging.info("epoch %d has ended", replica.epoch)
                    replica.save(append_row)

    result = {"loss": toy.validate(model), "seconds": time.time() - start}
    replica.save(lambda: Path("result.json").write_text(json.dumps(result)))


def attention():
    """The gradient of the keys' bias is zero but for rounding, which AdamW magnifies."""
    embedding = nn.Embedding(toy.WORDS, toy.FEATURES)
    query, key, value = (nn.Linear(toy.FEATURES, toy.FEATURES) for _ in range(3))
    head = nn.Sequential(nn.LayerNorm(toy.FEATURES), nn.Linear(toy.FEATURES, toy.CLASSES))
    model = nn.ModuleDict(dict(embedding=embedding, query=query, key=key, value=value, head=head))
    nn.init.zeros_(key.bias)
    optimizer = torch.optim.AdamW(model.parameters())
    scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, max_lr=0.01, total_steps=50)

    replica = ringrun.Replica(model, optimizer, scheduler=scheduler)
    for words in replica.batches(toy.sentence_loader(), steps=50):
        is_word = words != toy.PADDING
        hidden = embedding(words)
        scores = (query(hidden) @ key(hidden).mT).masked_fill(~is_word[:, None], -math.inf)
        logits = head(hidden + scores.softmax(-1) @ value(hidden))
        if replica.backward(toy.token_loss(logits, words), weight=is_word.sum()):
            replica.step(max_grad_norm=1.0)
            scheduler.step()
    replica.save(lambda: torch.save({"model": model.state_dict(), "optimizer": optimizer.state_dict()}, "last.pt"))


def convnet_with_accumulation():
    features = [nn.Unflatten(1, (1, 4, 4)), nn.Conv2d(1, 8, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2)]
    model = nn.Sequential(*features, nn.Flatten(), nn.Linear(32, toy.CLASSES))
    train(model, torch.optim.Adam(model.parameters(), lr=0.01), toy.loader(), micro_batch_size=4)


def bf16_autocast():
    model = toy.mlp()
    replica = ringrun.Replica(model, torch.optim.AdamW(model.parameters(), lr=0.01))
    for x, y in replica.batches(toy.loader(), epochs=toy.EPOCHS):
        with torch.autocast("cpu", dtype=torch.bfloat16):
            loss = cross_entropy(model(x), y)
        if replica.backward(loss):
            replica.step()
    replica.save(lambda: torch.save(model.state_dict(), "model.pt"))


def bf16_weights():
    model = toy.mlp().bfloat16()
    train(model, toy.sgd(model), toy.loader(), dtype=torch.bfloat16)


def grad_scaler():
    model = toy.mlp()
    scaler = torch.amp.GradScaler("cpu", init_scale=256, growth_interval=12)
    replica = ringrun.Replica(model, toy.sgd(model), scaler=scaler)
    for x, y in replica.batches(toy.loader(), epochs=toy.EPOCHS):
        with torch.autocast("cpu", dtype=torch.float16):
            loss = cross_entropy(model(x), y)
        if replica.backward(loss):
            replica.step(max_grad_norm=1.0)


def float64_early_stopping():
    model = toy.mlp().double()
    optimizer = toy.sgd(model)
    plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, factor=0.5, patience=1)
    best = {"loss": math.inf, "epoch": 0}
    validation = DataLoader(TensorDataset(*toy.validation_points()), batch_size=50)

    def score(batch):
        x, y = batch
        return cross_entropy(model(x.double()), y, reduction="sum").item()

    replica = ringrun.Replica(model, optimizer, plateau=plateau, best=best)
    for x, y in replica.batches(toy.loader(), epochs=6):
        if replica.backward(cross_entropy(model(x.double()), y)):
            replica.step()
            if replica.ends_epoch:
                loss = replica.sum(score, validation) / toy.ROWS
                plateau.step(loss)
                if loss < best["loss"]:
                    best.update(loss=loss, epoch=replica.epoch)
                    replica.save(lambda: torch.save(model.state_dict(), "best.pt"))
                elif replica.epoch >= best["epoch"] + 4:
                    break
    replica.save(lambda: Path("result.json").write_text(json.dumps(best)))


def plain_variables():
    """None of this state is declared."""
    model = toy.mlp(nn.Dropout(0.5))
    best = math.inf
    losses = []
    replica = ringrun.Replica(model, toy.sgd(model))
    for x, y in replica.batches(toy.loader(), epochs=toy.EPOCHS):
        if replica.backward(cross_entropy(model(x), y, label_smoothing=min(len(losses) / 100, 0.4))):
            replica.step()
            losses.append(replica.loss)
            model[2].p *= 0.95
            if replica.ends_epoch and (loss := toy.validate(model)) < best:
                best = loss
                replica.save(lambda: torch.save(model.state_dict(), "best.pt"))
    replica.save(lambda: Path("result.json").write_text(json.dumps({"mean_loss": sum(losses) / len(losses)})))


def ema_and_unfreezing_in_dated_folder():
    model = toy.mlp()
    optimizer = toy.sgd(model)
    model[0].requires_grad_(False)
    average = torch.optim.swa_utils.AveragedModel(model, avg_fn=lambda old, new, _: old.lerp(new, 0.05))
    folder = Path("runs", datetime.now().strftime("%Y-%m-%d_%H-%M-%S"))
    folder.mkdir(parents=True, exist_ok=True)

    replica = ringrun.Replica(model, optimizer, average=average)
    for x, y in replica.batches(toy.loader(), epochs=toy.EPOCHS):
        if replica.backward(cross_entropy(model(x), y)):
            replica.step()
            average.update_parameters(model)
            if replica.steps == 20:
                model.requires_grad_(True)
    replica.save(lambda: torch.save(average.state_dict(), folder / "average.pt"))


def sparse_embedding():
    # A smaller table would be sent whole.
    model = nn.Sequential(nn.Embedding(4096, toy.FEATURES, sparse=True), toy.mlp())
    optimizers = [torch.optim.SparseAdam(model[0].parameters(), lr=0.01), toy.sgd(model[1])]
    items = 40 * torch.randint(100, (toy.ROWS,))
    train(model, optimizers, toy.loader(TensorDataset(items, items % toy.CLASSES)), dtype=torch.long)


def convergence():
    """The model fits exactly, so that its bias and its last gradients consist of rounding."""
    model = nn.Linear(2, 1)
    replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), lr=0.25))
    for x, _ in replica.batches(toy.loader(), epochs=6):
        if replica.backward(mse_loss(model(x[:, :2]), 0.3 * x[:, :1] - 1.7 * x[:, 1:2])):
            replica.step()
    print(f"loss {replica.loss}")
    replica.save(lambda: torch.save(model.state_dict(), "model.pt"))


def dropout():
    model = toy.mlp(nn.Dropout(0.2))
    train(model, torch.optim.Adam(model.parameters(), lr=0.01), toy.loader())


class EveryDropout(nn.Module):
    def __init__(self):
        super().__init__()
        self.attention = nn.TransformerEncoderLayer(4, 2, 8, dropout=0.2, batch_first=True)
        self.recurrent = nn.LSTM(4, 4, num_layers=2, dropout=0.2, batch_first=True)
        self.head = nn.Sequential(
            nn.Dropout1d(0.2), nn.Flatten(), nn.AlphaDropout(0.2), nn.Linear(toy.FEATURES, toy.CLASSES)
        )

    def forward(self, x):
        x = x.view(-1, 4, 4)
        depth = x.new_empty(len(x), 1, 1).bernoulli_(0.8) / 0.8
        return self.head(x + depth * self.recurrent(self.attention(x))[0])


def every_dropout():
    model = EveryDropout()
    train(model, toy.sgd(model), toy.loader())


def batch_norm_in_micro_batches():
    model = toy.mlp(nn.BatchNorm1d(32), nn.Dropout(0.2))
    train(model, toy.sgd(model), toy.loader(), micro_batch_size=5)
    if hasattr(torch.jit, "script"):  # it must still compile the layers that the check has changed
        torch.jit.script(model)


def train_with_loss(loss_of, **options):
    model = toy.mlp()
    replica = ringrun.Replica(model, toy.sgd(model))
    for x, y in replica.batches(toy.loader(), epochs=toy.EPOCHS, **options):
        if replica.backward(loss_of(model, x, y)):
            replica.step()


def contrastive(**options):
    train_with_loss(lambda model, x, _: cross_entropy(model(x) @ model(x.sign()).T, torch.arange(len(x))), **options)


def class_weights():
    train_with_loss(lambda model, x, y: cross_entropy(model(x), y, weight=torch.tensor([1.0, 2.0, 8.0])))


def summed_loss_in_micro_batches():
    train_with_loss(lambda model, x, y: cross_entropy(model(x), y, reduction="sum") / toy.BATCH_SIZE, micro_batch_size=5)


def contrastive_in_micro_batches():
    contrastive(micro_batch_size=4)


def labels_for_one_size():
    """It fails with micro-batches of any other size."""
    train_with_loss(lambda model, x, _: cross_entropy(model(x) @ model(x.sign()).T, torch.arange(4)), micro_batch_size=4)


def noise_in_micro_batches():
    train_with_loss(lambda model, x, y: cross_entropy(model(x + 0.3 * torch.randn_like(x)), y), micro_batch_size=4)


def batch_norm():
    model = toy.mlp(nn.BatchNorm1d(32))
    train(model, toy.sgd(model), toy.loader())


def numbered_folder():
    """Each process takes the next free number."""
    folder = next(path for path in map(Path, map("run{}".format, itertools.count())) if not path.exists())
    folder.mkdir(exist_ok=True)
    model = toy.mlp()
    replica = ringrun.Replica(model, toy.sgd(model))
    for x, y in replica.batches(toy.loader(), epochs=toy.EPOCHS):
        if replica.backward(cross_entropy(model(x), y)):
            replica.step()
            if replica.ends_epoch:
                replica.save(lambda: torch.save({"model": model.state_dict(), "folder": str(folder)}, folder / "last.pt"))


def best_model_with_tensorboard():
    from torch.utils.tensorboard import SummaryWriter

    model = toy.mlp()
    optimizer = torch.optim.AdamW(model.parameters(), lr=0.01)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, step_size=2, gamma=0.5)
    replica = ringrun.Replica(model, optimizer, scheduler=scheduler)
    best = math.inf

    with SummaryWriter() as writer:
        for x, y in replica.batches(toy.loader(), epochs=toy.EPOCHS):
            if replica.backward(cross_entropy(model(x), y)):
                replica.step(max_grad_norm=1.0)
                if replica.ends_epoch:
                    scheduler.step()
                    loss = toy.validate(model)
                    writer.add_scalar("loss", loss, replica.epoch)
                    if loss < best:
                        best = loss
                        replica.save(lambda: torch.save(model.state_dict(), "best.pt"))


def gan_with_fixed_noise():
    generator = toy.mlp()
    critic = nn.Sequential(nn.Linear(toy.CLASSES, 16), nn.LeakyReLU(0.2), nn.Linear(16, 1))
    models = nn.ModuleList([critic, generator])
    optimizers = [torch.optim.Adam(each.parameters(), lr=0.002, betas=(0.5, 0.999)) for each in models]
    data = TensorDataset(1 + torch.randn(toy.ROWS, toy.CLASSES), torch.randn(toy.ROWS, toy.FEATURES))

    replica = ringrun.Replica(models, optimizers)
    for real, noise in replica.batches(toy.loader(data), epochs=4, turns=2):
        fake = generator(noise)
        if replica.turn == 0:
            loss = softplus(-critic(real)).mean() + softplus(critic(fake.detach())).mean()
        else:
            loss = softplus(-critic(fake)).mean()
        if replica.backward(loss):
            optimizers[replica.turn].step()
            models.zero_grad()
    replica.save(lambda: torch.save(generator.state_dict(), "generator.pt"))


def unseeded_augmentation_in_workers():
    torch.seed()
    model = toy.mlp()
    train(model, toy.sgd(model), toy.loader(toy.NoisyPoints(), num_workers=1))


if __name__ == "__main__":
    toy.run_case(globals())
