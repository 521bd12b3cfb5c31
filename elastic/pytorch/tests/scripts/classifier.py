"""An image classifier with options, meters, a best model, and its own code to resume."""

import argparse
import os

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset, random_split

import ringrun  # changed

best_accuracy = 0


class Meter:
    def __init__(self):
        self.total = 0
        self.count = 0

    def add(self, value, count):
        self.total += value * count
        self.count += count


def pictures(count):
    labels = torch.arange(count) % 4
    images = torch.randn(count, 1, 8, 8)
    images[torch.arange(count), 0, 2 * labels] += 1
    return TensorDataset(images, labels)


def train(loader, model, criterion, optimizer, epoch):
    losses = Meter()
    model.train()
    for i, (images, labels) in enumerate(loader):
        loss = criterion(model(images), labels)
        losses.add(loss.item(), len(images))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        if i % 5 == 0:
            print(f"epoch {epoch}, batch {i} of {len(loader)}: loss {losses.total / losses.count:.3f}")


@torch.no_grad()
def validate(loader, model):
    model.eval()
    return sum((model(images).argmax(1) == labels).sum().item() for images, labels in loader) / len(loader.dataset)


def main():
    global best_accuracy
    parser = argparse.ArgumentParser()
    parser.add_argument("--epochs", type=int, default=5)
    parser.add_argument("--start-epoch", type=int, default=0)
    args = parser.parse_args()

    torch.manual_seed(0)
    training, validation = random_split(pictures(190), [150, 40])
    loader = DataLoader(training, batch_size=16, shuffle=True)
    model = nn.Sequential(nn.Conv2d(1, 6, 3, bias=False), nn.BatchNorm2d(6), nn.ReLU(), nn.Flatten(), nn.Linear(216, 4))
    model = nn.SyncBatchNorm.convert_sync_batchnorm(model)  # changed
    optimizer = torch.optim.SGD(model.parameters(), 0.02, momentum=0.9, weight_decay=1e-4)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, step_size=2, gamma=0.3)
    parts = {"model": model, "optimizer": optimizer, "scheduler": scheduler}

    if os.path.isfile("last.pt"):
        saved = torch.load("last.pt")
        args.start_epoch = saved["epoch"]
        best_accuracy = saved["best"]
        for name, part in parts.items():
            part.load_state_dict(saved[name])

    ring = ringrun.join(model, optimizer)  # changed
    loader = ring.loader(loader)  # changed
    for epoch in range(args.start_epoch, args.epochs):
        train(loader, model, nn.CrossEntropyLoss(), optimizer, epoch)
        best_accuracy = max(best_accuracy, validate(DataLoader(validation, batch_size=16), model))
        scheduler.step()
        states = {name: part.state_dict() for name, part in parts.items()}
        torch.save({"epoch": epoch + 1, "best": best_accuracy, **states}, "last.pt")

    torch.save({**model.state_dict(), "best": best_accuracy}, "result.pt")


if __name__ == "__main__":
    main()
