"""The script of the tests. Each word of its first argument adds something that scripts contain."""
import argparse
import hashlib
import os
import sys
import time

RANK = int(os.environ.get("RANK", 0))
if "old" in sys.argv[1].split(",") and RANK == 1:  # a processor without AVX2
    os.environ["ATEN_CPU_CAPABILITY"] = "default"

import torch
from torch import nn
from torch.nn.functional import cross_entropy, softplus
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader

import ringrun
from nets import Net, Points, Tables

parser = argparse.ArgumentParser()
parser.add_argument("has", type=lambda words: set(words.split(",")))
parser.add_argument("--epochs", type=int, default=3)
parser.add_argument("--count", type=int)
parser.add_argument("--width", type=int, default=16)
parser.add_argument("--slow", default="", help="updates take at least --pause seconds while this file exists")
parser.add_argument("--pause", type=float, default=0.1)
parser.add_argument("--hold", default="", help="no update ends while this file exists; a script removes it before it joins")
parser.add_argument("--save", default="")
args = parser.parse_args()
args.count = args.count or (330 if "norm" in args.has else 321)  # a last batch of one sample, which batch norm refuses
has, BATCH, TURNS = args.has, 32, 2 if "gan" in args.has else 1
UPDATES = args.epochs * -(-args.count // BATCH) * TURNS

if "stand-in" in has:  # for the hook of torch 2.1 and later, where torch is older
    def register_post_accumulate_grad_hook(p, hook):
        p.node = p.expand_as(p).grad_fn.next_functions[0][0]
        return p.node.register_hook(lambda *_: hook(p))
    torch.Tensor.register_post_accumulate_grad_hook = register_post_accumulate_grad_hook
if "compare" in has:
    torch.set_default_dtype(torch.float64)
data = Points(args.count)
torch.manual_seed(1 if "compare" in has else 2 + RANK)


class Shuffled(torch.utils.data.Sampler):
    """Has the same order with ringrun and without."""

    def __init__(self):
        self.epoch = 0

    def set_epoch(self, epoch):
        self.epoch = epoch

    def __len__(self):
        return len(data)

    def __iter__(self):
        return iter(torch.randperm(len(data), generator=torch.Generator().manual_seed(self.epoch)).tolist())


class Classifier:
    def __init__(self):
        self.model = net = Net(args.width, "norm" in has).to(torch.bfloat16 if "bfloat16" in has else None)
        groups = [{"params": [p for p in net.parameters() if p.dim() > 1]},
                  {"params": [p for p in net.parameters() if p.dim() < 2], "weight_decay": 0}]
        self.optimizers = [torch.optim.AdamW(groups, lr=0.01, weight_decay=0.1)]
        if "cycle" in has:
            self.state = {"scheduler": lr_scheduler.OneCycleLR(self.optimizers[0], 0.02, total_steps=UPDATES)}
        else:
            self.state = {"scheduler": lr_scheduler.MultiStepLR(self.optimizers[0], range(1, 100), 0.97)}

    def predict(self, x):
        return self.model(x.to(self.model.scale.dtype))

    def loss(self, x, y, turn):
        with torch.autocast("cpu", enabled="amp" in has):
            return cross_entropy(self.predict(x), y)

    def update(self, turn, ends_epoch):
        nn.utils.clip_grad_norm_(self.model.parameters(), 0.2)
        self.optimizers[0].step()
        if ends_epoch or "cycle" in has:
            self.state["scheduler"].step()


class GAN:
    """The critic learns in the first turn of a batch, and the generator in the second."""

    def __init__(self):
        self.model = nn.ModuleList(nn.Sequential(nn.Linear(12, 8), nn.Tanh(), nn.Linear(8, n)) for n in (3, 12))
        self.optimizers = [torch.optim.Adam(each.parameters(), lr=0.01) for each in self.model]
        self.state = {}

    def predict(self, x):
        return self.model[0](x)

    def loss(self, x, _, turn):
        critic, generator = self.model
        fake = generator(x.sin())
        if turn == 0:
            return softplus(-critic(x)).mean() + softplus(critic(fake.detach())).mean()
        return softplus(-critic(fake)).mean()

    def update(self, turn, ends_epoch):
        self.optimizers[turn].step()


class Ranker:
    """Its tables have sparse gradients, dense ones, and both at once from a tied layer."""

    def __init__(self):
        self.model = net = Tables()
        self.optimizers = [torch.optim.SparseAdam([net.words.weight], lr=0.05), torch.optim.Adagrad([net.bags.weight], lr=0.1),
                           torch.optim.SGD([net.tied.weight, net.dense.weight], lr=0.1)]
        self.state = {}

    def predict(self, x):
        return self.model(x)

    def loss(self, x, y, turn):
        return cross_entropy(self.model(x), y)

    def update(self, turn, ends_epoch):
        for optimizer in self.optimizers:
            optimizer.step()


def tensors(training):
    return [t.detach().double().flatten() for t in training.model.state_dict().values()]


def checksum(training):
    return hashlib.sha256(repr(torch.cat(tensors(training)).tolist()).encode()).hexdigest()[:12]


@torch.no_grad()
def accuracy(training):
    training.model.eval()
    right = (training.predict(data.x).argmax(1) == data.y).sum().item()
    training.model.train()
    return right / len(data)


def train_plainly(training):
    """Trains on the same batches without ringrun, and returns the last loss."""
    loader = DataLoader(data, BATCH, sampler=Shuffled())
    for epoch in range(args.epochs):
        loader.sampler.set_epoch(epoch)
        for number, (x, y) in enumerate(loader, 1):
            for turn in range(TURNS):
                loss = training.loss(x, y, turn)
                loss.backward()
                training.update(turn, number == len(loader))
                training.model.zero_grad(set_to_none=True)
    return loss.item()


def pause():
    print(f"step {replica.steps} of {replica._session._peers} peers, script {os.getpid()}, at {time.time():.3f}")
    time.sleep(max(args.pause, 20 / max(UPDATES - replica.steps, 1)))  # the end stays further away than a test waits
    while os.path.exists(args.hold):
        time.sleep(0.05)


training = GAN() if "gan" in has else Ranker() if "tables" in has else Classifier()
if "compare" in has:
    torch.manual_seed(1)
    plain = type(training)()
    plain_loss = train_plainly(plain)

if os.path.exists(args.hold):
    os.remove(args.hold)
best = {"accuracy": 0, "epoch": 0}
replica = ringrun.Replica(training.model, training.optimizers, best=best, **training.state)
workers = {"num_workers": 2, "multiprocessing_context": "fork", "persistent_workers": "persistent" in has} if "workers" in has else {}
loader = DataLoader(data, BATCH, sampler=Shuffled(), **workers)

for x, y in replica.batches(loader, epochs=args.epochs, micro_batch_size=5 if "accumulate" in has else None, turns=TURNS):
    if "own-rate" in has:
        training.optimizers[0].param_groups[0]["lr"] = 0.01 / (1 + replica.steps % len(loader))
    if "raise" in has and replica.steps == 5 and RANK == 1:
        raise ValueError("bad sample")

    loss = training.loss(x, y, replica.turn)
    if "nan" in has and replica.steps == 4 and RANK == 1:
        loss = loss * float("nan")
    if not replica.backward(loss):
        continue

    training.update(replica.turn, replica.ends_epoch)
    training.model.zero_grad(set_to_none=True)
    if "noise" in has and replica.steps == 4:
        training.model.scale.data += RANK * 1e-2
    if args.slow and os.path.exists(args.slow):
        pause()

    if replica.ends_epoch and replica.turn == TURNS - 1:
        now = accuracy(training)
        print(f"epoch {replica.epoch}: weights {checksum(training)}, accuracy {now:.2f}, loss {replica.loss:.4f}")
        if now > best["accuracy"]:
            best.update(accuracy=now, epoch=replica.epoch)
            if "best" in has:
                replica.save(lambda: print(f"writes the best of epoch {replica.epoch}"))
        if "stop" in has and replica.epoch - best["epoch"] >= 2:
            break

if "compare" in has:
    apart = max((a - b).nan_to_num().abs().max().item() for a, b in zip(tensors(training), tensors(plain)))
    assert apart < 1e-9, f"the weights are {apart} from those of one process"
    assert abs(replica.loss - plain_loss) < 1e-9, (replica.loss, plain_loss)
    print("as one process")
if args.save:
    replica.save(lambda: torch.save(training.model.state_dict(), args.save))
    torch.load(args.save)
print(f"end: weights {checksum(training)} after {replica.steps} steps")
