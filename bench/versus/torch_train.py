"""Times the training of a small net in PyTorch, for `ringbench versus-torch` and `ringbench rows`.

The weights, the batch and the solver are those of bench/perceptron.go, so that
the loss after the same steps says whether both have done the same work. With
--world 2 or more it is DistributedDataParallel over gloo, one process each, and
rank 0 prints. With --ringrun it is a script that ringrun has started, and with
--horovod one that mpiexec has. With
--batches it is the embedding of bench/lookup.go. The result is one line of JSON.
"""
import argparse
import json
import os
import subprocess
import time

import torch
import torch.distributed as dist
import torch.nn.functional as F


def noise(n, seed):
    """n numbers from -0.5 to 0.5, the same on every machine."""
    i = torch.arange(n, dtype=torch.int64)
    x = (i * 2654435761 + seed * 40503 + 12345) % 2**32
    x = (x * 69069 + 1) % 2**32
    return (x.double() / 2**32 - 0.5).float()


def weigh(layer, weights):
    with torch.no_grad():
        layer.weight.copy_(weights)
        if getattr(layer, "bias", None) is not None:
            layer.bias.zero_()
    return layer


def front(a, widths):
    """What comes before the dense layers, and how many numbers it gives them."""
    if a.embedding:
        table = torch.nn.Embedding(widths[-1], a.embedding)
        weights = noise(widths[-1] * a.embedding, 90).view(widths[-1], a.embedding) * 12 ** 0.5
        return [weigh(table, weights), torch.nn.Flatten()], widths[0] * a.embedding
    layers, n_in, side = [], 1, int(widths[0] ** 0.5)
    for i, n_out in enumerate(numbers(a.filters)):
        weights = noise(n_out * n_in * 9, 50 + i).view(n_out, n_in, 3, 3) * (24 / (9 * n_in)) ** 0.5
        layers += [weigh(torch.nn.Conv2d(n_in, n_out, 3, padding=1), weights), torch.nn.ReLU(), torch.nn.MaxPool2d(2)]
        n_in, side = n_out, side // 2
    return (layers + [torch.nn.Flatten()], n_in * side * side) if layers else ([], widths[0])


def build(a, widths):
    layers, n_in = front(a, widths)
    for i, n_out in enumerate(widths[1:]):
        if i > 0:
            layers.append(torch.nn.ReLU())
        weights = noise(n_in * n_out, i + 1).view(n_in, n_out) * (24 / n_in) ** 0.5
        layers.append(weigh(torch.nn.Linear(n_in, n_out), weights.t()))  # ours is in×out
        n_in = n_out
    return torch.nn.Sequential(*layers)


def batch(a, widths):
    x = noise(a.batch * widths[0], 100 + a.rank).view(a.batch, widths[0])
    if a.embedding:
        x = ((x + 0.5) * widths[-1]).long().clamp(max=widths[-1] - 1)
    elif a.filters:
        side = int(widths[0] ** 0.5)
        x = x.view(a.batch, 1, side, side)
    return x, (torch.arange(a.batch) * 7 + a.rank) % widths[-1]


def perceptron(a, widths):
    """Returns the model, and its loss as a function of the model and the number of the step."""
    x, y = batch(a, widths)
    return build(a, widths), lambda model, _: F.cross_entropy(model(x), y)


def lookup(a, widths):
    """The same for an embedding with sparse gradients."""
    def rows(seed):
        i = torch.arange(a.batch) * 7919 % a.batch
        lo, hi = (torch.div(k * widths[0], a.batch, rounding_mode="floor") for k in (i, i + 1))
        x = (i * 2654435761 + seed * 1013904223) % 2**32
        return lo + ((x ^ x >> 15) * 69069 % 2**32 >> 8) % (hi - lo)

    batches = [rows(a.batches * a.rank + i) for i in range(a.batches)]
    table = weigh(torch.nn.Embedding(widths[0], a.embedding, sparse=True), noise(widths[0] * a.embedding, 90).view(widths[0], -1))
    return table, lambda model, step: model(batches[step % a.batches]).square().mean()


def transformer(a, widths):
    """The same for a language model over sequences of widths[0] tokens."""
    length, hidden, vocabulary = widths
    torch.manual_seed(1)
    layers = [torch.nn.TransformerEncoderLayer(a.embedding, 4, hidden, dropout=0, batch_first=True) for _ in range(a.layers)]
    model = torch.nn.Sequential(torch.nn.Embedding(vocabulary, a.embedding), *layers, torch.nn.Linear(a.embedding, vocabulary))

    torch.manual_seed(100 + a.rank)
    texts = torch.randint(vocabulary, (8, a.batch, length + 1))

    def loss(model, step):
        text = texts[step % len(texts)]
        return F.cross_entropy(model(text[:, :-1]).flatten(0, 1), text[:, 1:].flatten())

    return model, loss


def interface(address):
    """The name of the network interface that has this address."""
    shown = subprocess.run(["ip", "-o", "address", "show", "to", address], capture_output=True, text=True, check=True)
    return shown.stdout.split()[1]


def numbers(text):
    return [int(n) for n in text.split(",") if n]


SOLVERS = {
    "sgd": lambda params, rate: torch.optim.SGD(params, lr=rate),
    "momentum": lambda params, rate: torch.optim.SGD(params, lr=rate, momentum=0.9),
    "adam": torch.optim.Adam,
    "adamw": torch.optim.AdamW,
}


def main():
    p = argparse.ArgumentParser()
    p.add_argument("--widths", required=True)
    p.add_argument("--batch", type=int, required=True)
    p.add_argument("--seconds", type=float, required=True)
    p.add_argument("--warmup", type=int, required=True)
    p.add_argument("--rate", type=float, required=True)
    p.add_argument("--solver", choices=SOLVERS, required=True)
    p.add_argument("--filters", default="")
    p.add_argument("--embedding", type=int, default=0)
    p.add_argument("--batches", type=int, default=0)
    p.add_argument("--address", default="")
    p.add_argument("--rank", type=int, default=0)
    p.add_argument("--world", type=int, default=1)
    p.add_argument("--store", default="")
    p.add_argument("--ringrun", action="store_true")
    p.add_argument("--horovod", action="store_true")
    p.add_argument("--layers", type=int, default=0)
    p.add_argument("--fused", type=json.loads, default=False)
    a = p.parse_args()
    if a.horovod:
        import horovod.torch as hvd
        hvd.init()
        a.rank = hvd.rank()
    if a.ringrun:
        a.rank = int(os.environ["RANK"])

    torch.set_num_threads(1)
    model, loss_of = (transformer if a.layers else lookup if a.batches else perceptron)(a, numbers(a.widths))
    if a.address:
        os.environ["GLOO_SOCKET_IFNAME"] = interface(a.address)
    if a.world > 1 and not a.ringrun and not a.horovod:
        dist.init_process_group("gloo", init_method="file://" + a.store, rank=a.rank, world_size=a.world)
        model = torch.nn.parallel.DistributedDataParallel(model, gradient_as_bucket_view=not a.batches)
    optimizer = SOLVERS[a.solver](model.parameters(), a.rate, **({"fused": True} if a.fused else {}))
    if a.horovod:
        optimizer = hvd.DistributedOptimizer(optimizer, model.named_parameters())
    passes, ends = [], []

    def step():
        began = time.perf_counter()
        optimizer.zero_grad(**({} if a.horovod else {"set_to_none": True}))  # Horovod takes no argument
        loss = loss_of(model, len(ends))
        loss.backward()
        passes.append(time.perf_counter() - began)
        optimizer.step()
        ends.append(time.perf_counter())
        return loss

    loss, steps = on_ring(a, model, optimizer, step) if a.ringrun else by_itself(a, step)
    times = sorted(now - last for last, now in zip(ends[-steps - 1:], ends[-steps:]))
    passes = sorted(passes[-steps:])
    if a.rank == 0:
        print(json.dumps({
            "peer": "torch",
            "np": a.world,
            "median_ms": 1e3 * times[steps // 2],
            "p90_ms": 1e3 * times[steps * 9 // 10],
            "pass_ms": 1e3 * passes[steps // 2],
            "pass_p90_ms": 1e3 * passes[steps * 9 // 10],
            "samples_per_s": steps * a.batch * a.world / sum(times),
            "loss": loss,
            "steps": steps,
        }))
    if dist.is_initialized():
        dist.barrier()
        dist.destroy_process_group()


def by_itself(a, step):
    """Returns the loss after the warm-up, and how many of the last steps count."""
    shortest = float("inf")
    for _ in range(a.warmup):
        began = time.perf_counter()
        loss = step()
        shortest = min(shortest, time.perf_counter() - began)
    mean = loss.detach().clone()
    # All ranks do the same number of steps, as many as rank 0 thinks it has time for.
    steps = torch.tensor([max(3, int(a.seconds / shortest))])
    if a.horovod:
        import horovod.torch as hvd
        mean, steps = hvd.allreduce(mean), hvd.broadcast(steps, 0)
    elif a.world > 1:
        dist.all_reduce(mean)
        mean /= a.world
        dist.broadcast(steps, 0)
    for _ in range(int(steps) + 1):
        step()
    return float(mean), int(steps)


def on_ring(a, model, optimizer, step):
    """The same on ringrun, whose sampler needs the number of steps beforehand: 200 for each second, 10 of a large net."""
    import ringrun
    ring = ringrun.join(model, optimizer)
    is_large = sum(p.numel() for p in model.parameters()) > 1_300_000 and not a.batches
    steps, batch = max(10, int((10 if is_large else 200) * a.seconds)), a.batch * a.world
    for i, _ in enumerate(ring.sampler(batch * (a.warmup + steps), batch=batch)):
        step()
        if i + 1 == a.warmup:
            loss = ring.loss
    return loss, steps


main()
