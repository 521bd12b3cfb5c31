"""Three sites train one model, and each knows only some of the digits. docs/run/federated.md has the commands."""

import argparse

import ringrun
import torch
from digits import Digits
from torch import nn
from torch.utils.data import DataLoader, TensorDataset, default_collate

DIGITS = {"north": (0, 1, 2, 3, 4), "south": (5, 6, 7), "west": (8, 9)}

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--site", choices=DIGITS, required=True)
parser.add_argument("--epochs", type=int, default=5)
parser.add_argument("--epsilon", type=float, help="train with differential privacy")
parser.add_argument("--out", default="sites.pt", help="the file for the model")
args = parser.parse_args()


def own_records(count: int, seed: int) -> TensorDataset:
    """Stands for reading the files of this site."""
    pictures = Digits(count, seed)
    own = [pictures[i] for i in range(count) if i % 10 in DIGITS[args.site]]
    return TensorDataset(*default_collate(own))


def score(batch: list) -> tuple:
    """Returns how many of these test records the model gets right, and their number."""
    x, y = batch
    return (model(x).argmax(1) == y).sum(), len(y)


train = DataLoader(own_records(4000, seed=1), batch_size=200, shuffle=True)
test = DataLoader(own_records(500, seed=2), batch_size=200)
model = nn.Sequential(nn.Flatten(), nn.Linear(256, 64), nn.ReLU(), nn.Linear(64, 10))
optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
privacy = {"epsilon": args.epsilon, "clip": 1.0} if args.epsilon is not None else {}
whose = "this site" if privacy else "all sites"  # a sum has no noise, so with a budget it is not sent

replica = ringrun.Replica(model, optimizer)
for x, y in replica.batches(train, epochs=args.epochs, set=args.site, **privacy):
    if replica.backward(nn.functional.cross_entropy(model(x), y)):
        replica.step()
        if replica.ends_epoch:
            right, count = replica.sum(score, test)
            print(f"epoch {replica.epoch}: {right} of the {count} test records of {whose} are right")
replica.save(lambda: torch.save(model.state_dict(), args.out))
