"""The script of the tests. Each word of its first argument adds something that scripts contain."""
import argparse
import hashlib
import os
import sys
import time

if "old" in sys.argv[1].split(",") and os.environ["RANK"] == "1":  # a processor without AVX2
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
parser.add_argument("--count", type=int, default=321)  # the last batch has one sample
parser.add_argument("--width", type=int, default=16)
parser.add_argument("--slow", default="", help="batches take at least --pause seconds while this file exists")
parser.add_argument("--pause", type=float, default=0.1)
parser.add_argument("--hold", default="", help="no batch ends while this file exists; a script removes it before it joins")
parser.add_argument("--save", default="")
args = parser.parse_args()
has, BATCH, ACCUMULATE = args.has, 32, 3 if "accumulate" in args.has else 1

if "stand-in" in has:  # for the hook of torch 2.1 and later, where torch is older
    def register_post_accumulate_grad_hook(p, hook):
        p.node = p.expand_as(p).grad_fn.next_functions[0][0]
        return p.node.register_hook(lambda *_: hook(p))
    torch.Tensor.register_post_accumulate_grad_hook = register_post_accumulate_grad_hook
if "compare" in has:
    torch.set_default_dtype(torch.float64)
data = Points(args.count)
torch.manual_seed(1 if "compare" in has else 2 + int(os.environ.get("RANK", 0)))


class Classifier:
    def __init__(self):
        self.models = net, = [Net(args.width, "norm" in has).to(torch.bfloat16 if "bfloat16" in has else None)]
        groups = [{"params": [p for p in net.parameters() if p.dim() > 1]},
                  {"params": [p for p in net.parameters() if p.dim() < 2], "weight_decay": 0}]
        fused = {"fused": True} if "fused" in has else {"foreach": True} if "foreach" in has else {}
        self.optimizers = [torch.optim.AdamW(groups, lr=0.01, weight_decay=0.1, **fused)]
        self.by_batch = lr_scheduler.OneCycleLR(self.optimizers[0], 0.02, total_steps=args.epochs * -(-args.count // BATCH)) \
            if "cycle" in has else None
        self.by_epoch = None if self.by_batch else lr_scheduler.MultiStepLR(self.optimizers[0], range(1, 100), 0.97)

    def learn(self, i, x, y):
        net, optimizer = self.models[0], self.optimizers[0]
        with torch.autocast("cpu", enabled="amp" in has):
            loss = cross_entropy(net(x.to(net.scale.dtype)), y)
        if "nan" in has and ring.steps == 4 and ring.rank == 1:
            loss = loss * float("nan")
        (loss / ACCUMULATE).backward()
        if (i + 1) % ACCUMULATE == 0:
            nn.utils.clip_grad_norm_(net.parameters(), 0.2)
            optimizer.step()
            optimizer.zero_grad(set_to_none=True)
            if self.by_batch:
                self.by_batch.step()
        return loss.item()


class GAN:
    """The critic takes two backward passes, and the generator a third in every second batch."""

    def __init__(self):
        self.models = [nn.Sequential(nn.Linear(12, 8), nn.Tanh(), nn.Linear(8, n)) for n in (3, 12)]
        self.optimizers = [torch.optim.Adam(m.parameters(), lr=0.01) for m in self.models]
        self.by_epoch = None

    def learn(self, i, x, _):
        (critic, generator), (of_critic, of_generator) = self.models, self.optimizers
        fake = generator(x.sin())
        of_critic.zero_grad()
        loss = softplus(-critic(x)).mean()
        loss.backward()
        softplus(critic(fake.detach())).mean().backward()
        of_critic.step()
        if i % 2 == 0:
            of_generator.zero_grad()
            softplus(-critic(fake)).mean().backward()
            of_generator.step()
        return loss.item()


class Ranker:
    """Its tables have sparse gradients, dense ones, and both at once from a tied layer."""

    def __init__(self):
        self.models = net, = [Tables()]
        self.optimizers = [torch.optim.SparseAdam([net.words.weight], lr=0.05), torch.optim.Adagrad([net.bags.weight], lr=0.1),
                           torch.optim.SGD([net.tied.weight, net.dense.weight], lr=0.1)]
        self.by_epoch = None

    def learn(self, i, x, y):
        loss = cross_entropy(self.models[0](x), y)
        (loss / ACCUMULATE).backward()
        if "twice" in has and i % 3 == 0:
            self.models[0](-x).square().mean().backward()
        if (i + 1) % ACCUMULATE == 0:
            for optimizer in self.optimizers:
                optimizer.step()
                optimizer.zero_grad(set_to_none=True)
        return loss.item()


def tensors(training):
    return [t.detach().double().flatten() for m in training.models for t in m.state_dict().values()]


def checksum(training):
    return hashlib.sha256(repr(torch.cat(tensors(training)).tolist()).encode()).hexdigest()[:12]


def accuracy(net):
    net.eval()
    with torch.no_grad():
        right = sum((net(x.to(next(net.parameters()).dtype)).argmax(1) == y).sum().item() for x, y, _ in loader)
    net.train()
    return right / len(data)


def wait_for_newcomer():
    while os.path.exists(args.hold):
        time.sleep(0.05)


training = GAN() if "gan" in has else Ranker() if "tables" in has else Classifier()
if "compare" in has:  # with what torch makes of the same batches by itself
    torch.manual_seed(1)
    plain = type(training)()
    for epoch in range(args.epochs):
        order = ringrun._shuffled(args.count, 0, epoch)
        for i, at in enumerate(range(0, args.count, BATCH)):
            plain_loss = plain.learn(i, *data[order[at:at + BATCH]][:2])
        if plain.by_epoch:
            plain.by_epoch.step()

if os.path.exists(args.hold):
    os.remove(args.hold)
ring = ringrun.join(training.models, training.optimizers, staged="staged" in has)
best = ring.keep({"accuracy": 0, "epoch": 0})
batches = ring.sampler(len(data), batch=BATCH, shard=5 if "shard" in has else 0)
workers = {"num_workers": 2, "multiprocessing_context": "fork", "persistent_workers": "persistent" in has} if "workers" in has else {}
loader = DataLoader(data, batch_sampler=batches, **workers)
if "peek" in has:
    next(iter(loader))
    assert sorted(i for *_, indices in loader for i in indices.tolist()) == list(range(len(data)))

for epoch in ring.epochs(args.epochs) if "epochs" in has else range(args.epochs):
    seen = 0
    for i, (x, y, indices) in enumerate(loader):
        if "own-rate" in has:
            training.optimizers[0].param_groups[0]["lr"] = 0.01 / (1 + i)
        if "raise" in has and ring.steps == 5 and ring.rank == 1:
            raise ValueError("bad sample")
        if "skip" in has and ring.steps == 3 and ring.rank == 1:
            continue
        training.learn(i, x, y)
        seen += len(y)
        if "noise" in has and i == 3:
            training.models[0].scale.data += ring.rank * 1e-2
        if args.slow and os.path.exists(args.slow):
            print(f"step {ring.steps} of {ring.size} peers, script {os.getpid()}, at {time.time():.3f}")
            time.sleep(max(args.pause, 20 / max(args.epochs * len(batches) - ring.steps, 1)))  # the end stays further away than a test waits
            wait_for_newcomer()
    if training.by_epoch:
        training.by_epoch.step()
    now = accuracy(training.models[0])
    print(f"epoch {epoch}: weights {checksum(training)}, accuracy {now:.2f}, loss {ring.loss:.4f}, part {seen / len(data):.2f}")
    if now > best["accuracy"]:
        best.update(accuracy=now, epoch=epoch)
        if "best" in has:
            ring.save(lambda: print(f"writes the best of epoch {epoch}"))
    if "stop" in has and epoch - best["epoch"] >= 2:
        break

if "compare" in has:
    apart = max((a - b).nan_to_num().abs().max().item() for a, b in zip(tensors(training), tensors(plain)))
    assert apart < 1e-9, f"the weights are {apart} from those of one process"
    assert abs(ring.loss * ACCUMULATE - plain_loss) < 1e-9, (ring.loss, plain_loss)
    print("as one process")
if args.save:
    ring.save(lambda: torch.save(training.models[0].state_dict(), args.save))
    torch.load(args.save)
print(f"end: weights {checksum(training)} after {ring.steps} steps")
