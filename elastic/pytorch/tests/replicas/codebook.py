"""A classifier behind a vector quantizer, whose codebook follows the means of the rows that each code has attracted."""

import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import ringrun

CODES = 6
EPOCHS = 4


class Quantized(nn.Module):
    def __init__(self):
        super().__init__()
        self.encoder = nn.Linear(5, 4)
        self.head = nn.Linear(4, 3)
        self.register_buffer("codebook", torch.randn(CODES, 4) / 2)

    def forward(self, x, y):
        z = self.encoder(x)
        chosen = F.one_hot((z[:, None] - self.codebook).norm(dim=2).argmin(1), CODES)
        logits = self.head(z + (chosen.double() @ self.codebook - z).detach())
        sums = {"right": (logits.argmax(1) == y).sum().item(), "counts": chosen.sum(0), "totals": chosen.double().T @ z}
        return F.cross_entropy(logits, y), sums

    def follow(self, sums):
        self.codebook.copy_((9 * self.codebook + sums["totals"].detach()) / (9 + sums["counts"][:, None]))

    def predict(self, batch):
        return self.head(self.encoder(batch[0])).detach()


def parts():
    torch.manual_seed(0)
    x = torch.randn(32, 5, dtype=torch.float64)
    model = Quantized().double()
    return model, torch.optim.Adam(model.parameters(), 0.05), DataLoader(TensorDataset(x, x[:, :3].argmax(1)), 10)


def outcome(model, log, last):
    return {**model.state_dict(), "right": torch.tensor(log["right"]), "predictions": torch.cat(log["predictions"] + last)}


def with_torch():
    model, optimizer, loader = parts()
    log = {"right": [], "predictions": []}
    for _ in range(EPOCHS):
        for x, y in loader:
            optimizer.zero_grad()
            loss, sums = model(x, y)
            loss.backward()
            optimizer.step()
            model.follow(sums)
            log["right"].append(sums["right"])
        log["predictions"] += map(model.predict, loader)
    return outcome(model, log, [*map(model.predict, loader), *(-model.predict(batch) for batch in loader)])


def with_replica(write=lambda result: None, **options):
    model, optimizer, loader = parts()
    log = {"right": [], "predictions": []}
    replica = ringrun.Replica(model, optimizer, log=log)
    for x, y in replica.batches(loader, epochs=EPOCHS, **options):
        loss, sums = model(x, y)
        if replica.backward(loss, sums=sums):
            replica.step()
            model.follow(replica.sums)
            log["right"].append(replica.sums["right"])
            if replica.ends_epoch:
                log["predictions"] += replica.gather(model.predict, loader)

    last = replica.gather(model.predict, loader) + replica.gather(lambda batch: -model.predict(batch), loader)
    result = outcome(model, log, last)
    replica.save(lambda: write(result))
    return result


if __name__ == "__main__":
    torch.set_default_dtype(torch.float32)  # as in the test's process, for the same first weights
    with_replica(lambda result: torch.save(result, "result.pt"))
