"""An image classifier with options, meters, batch norm and a best model."""

import argparse

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset, random_split

import ringrun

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


def train(replica, batches, model, criterion, end_epoch):
    losses = Meter()
    for images, labels in batches:
        if replica.backward(criterion(model(images), labels), sums=len(images)):
            replica.step()
            losses.add(replica.loss, replica.sums)
            if replica.ends_epoch:
                end_epoch()
    return losses.total / losses.count


def validate(replica, loader, model):
    model.eval()
    right = replica.sum(lambda batch: (model(batch[0]).argmax(1) == batch[1]).sum().item(), loader)
    model.train()
    return right / len(loader.dataset)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--epochs", type=int, default=5)
    args = parser.parse_args()

    torch.manual_seed(0)
    training, validation = random_split(pictures(190), [150, 40])
    loader = DataLoader(training, batch_size=16, shuffle=True)
    model = nn.Sequential(nn.Conv2d(1, 6, 3, bias=False), nn.BatchNorm2d(6), nn.ReLU(), nn.Flatten(), nn.Linear(216, 4))
    optimizer = torch.optim.SGD(model.parameters(), 0.02, momentum=0.9, weight_decay=1e-4)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, step_size=2, gamma=0.3)

    def end_epoch():
        global best_accuracy
        best_accuracy = max(best_accuracy, validate(replica, DataLoader(validation, batch_size=16), model))
        scheduler.step()

    replica = ringrun.Replica(model, optimizer, scheduler=scheduler)
    loss = train(replica, replica.batches(loader, epochs=args.epochs), model, nn.CrossEntropyLoss(), end_epoch)
    replica.save(lambda: torch.save({**model.state_dict(), "best": best_accuracy, "loss": loss}, "result.pt"))


if __name__ == "__main__":
    main()
