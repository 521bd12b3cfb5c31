"""A convolutional net reads digits: ringrun -n 4 python3 conv.py

It has batch norm, a DataLoader with workers and a scheduler, keeps the best model, and stops early.
"""
import argparse

import torch
from torch import nn
from torch.utils.data import DataLoader

import ringrun
from digits import Digits, accuracy


def block(inputs, outputs):
    return nn.Sequential(nn.Conv2d(inputs, outputs, 3, padding=1), nn.BatchNorm2d(outputs), nn.ReLU(), nn.MaxPool2d(2))


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--epochs", type=int, default=20)
    args = parser.parse_args()

    train, test = Digits(4000, seed=1), Digits(500, seed=2)
    loader = DataLoader(train, batch_size=64, shuffle=True, num_workers=1, persistent_workers=True)
    model = nn.Sequential(block(1, 8), block(8, 16), nn.Flatten(), nn.Dropout(0.1), nn.Linear(256, 10))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, step_size=2, gamma=0.5)

    best = {"accuracy": 0, "epoch": 0}
    replica = ringrun.Replica(model, optimizer, scheduler=scheduler, best=best)

    # Batch norm and dropout see the same 16 rows for any number of peers.
    for x, y in replica.batches(loader, epochs=args.epochs, micro_batch_size=16):
        if replica.backward(nn.functional.cross_entropy(model(x), y)):
            replica.step()
            if not replica.ends_epoch:
                continue

            scheduler.step()
            now = accuracy(replica, model, test)
            print(f"epoch {replica.epoch}: loss {replica.loss:.3f}, accuracy {now:.3f}")
            if now > best["accuracy"]:
                best.update(accuracy=now, epoch=replica.epoch)
                replica.save(lambda: torch.save(model.state_dict(), "conv.pt"))
            elif replica.epoch - best["epoch"] >= 2:
                break


if __name__ == "__main__":
    main()
