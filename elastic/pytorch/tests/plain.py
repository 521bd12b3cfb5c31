"""Stands for ringrun in the one process that runs are compared with. Torch trains by itself, on the same batches."""

import itertools

import torch
from torch.utils.data import BatchSampler, DataLoader, RandomSampler, SequentialSampler

from ringrun.auto.samplers import shuffled
from ringrun.core.devices import own_device as device  # noqa: F401
from ringrun.core.seeds import mix, seeded

next_walks = {}
begun_walks = {}


def join(*parts, **options):
    backward = torch.autograd.backward

    def counted(*args, **kwargs):  # a loop that does not train leaves its order to the next
        next_walks.update((key, walk + 1) for key, walk in begun_walks.items())
        backward(*args, **kwargs)

    torch.autograd.backward = counted
    torch.nn.SyncBatchNorm.forward = torch.nn.BatchNorm1d.forward
    return Ring()


class Batches:
    def __init__(self, key, draw, length, steps):
        self.key = key
        self.draw = draw
        self.length = length
        self.steps = steps
        self.endless = itertools.chain.from_iterable(map(draw, itertools.count()))

    def __len__(self):
        return self.steps or self.length

    def __iter__(self):
        walk = next_walks.get(self.key, 0)
        if torch.is_grad_enabled():
            begun_walks[self.key] = walk
        yield from itertools.islice(self.endless, self.steps) if self.steps else self.draw(walk)


class Ring:
    rank = 0
    size = 1

    def sampler(self, count, batch, seed=0, steps=0, shard=0, shuffle=True, drop_last=False):
        def draw(walk):
            return list(BatchSampler(shuffled(count, seed, walk) if shuffle else range(count), batch, drop_last))

        return Batches((count, batch, seed), draw, len(draw(0)), steps)

    def loader(self, loader, steps=0, shard=0):
        drawn = {}

        def draw(walk):
            if walk not in drawn:
                with seeded(mix(0, walk)):
                    drawn[walk] = list(loader.batch_sampler)
            return drawn[walk]

        batches = Batches(loader, draw, len(loader), steps)
        if loader.batch_size and type(loader.sampler) in (RandomSampler, SequentialSampler):
            shuffle = type(loader.sampler) is RandomSampler
            batches = self.sampler(len(loader.dataset), loader.batch_size, 0, steps, 0, shuffle, loader.drop_last)
        return DataLoader(loader.dataset, batch_sampler=batches, collate_fn=loader.collate_fn)

    def epochs(self, epochs):
        return range(epochs) if isinstance(epochs, int) else epochs

    def keep(self, what):
        return what

    def weigh(self, amount):
        pass

    def gather(self, part, dim=0):
        return part.detach() if isinstance(part, torch.Tensor) else tuple(each.detach() for each in part)

    def sum(self, function, count, batch=256):
        with torch.no_grad():
            return function(list(range(count)))

    def save(self, write):
        write()


class Replica:
    """Computes each batch at once, as docs/pytorch/join.md describes it."""

    def __init__(self, model, optimizer, **state):
        self.model = model
        self.optimizer = optimizer
        self.steps = 0

    def batches(self, loader, epochs=10**9, steps=None, micro_batch_size=None, seed=None):
        seed = torch.initial_seed() if seed is None else seed
        for self.epoch in range(epochs):
            torch.manual_seed(seed + self.epoch)
            if isinstance(loader.dataset, torch.utils.data.IterableDataset):
                order = list(loader)
            else:
                order = [loader.collate_fn([loader.dataset[i] for i in each]) for each in list(loader.batch_sampler)]

            for batch in order:
                if self.steps == steps:
                    return
                self.ends_epoch = batch is order[-1]
                yield batch

    def backward(self, loss, weight=None):
        self.model.zero_grad()
        loss.backward()
        self.loss = loss.item()
        self.steps += 1
        return True

    def step(self, max_grad_norm=None):
        if max_grad_norm:
            torch.nn.utils.clip_grad_norm_(self.model.parameters(), max_grad_norm)
        for optimizer in self.optimizer if isinstance(self.optimizer, list) else [self.optimizer]:
            optimizer.step()

    @torch.no_grad()
    def sum(self, function, loader):
        results = list(map(function, loader))
        return tuple(map(sum, zip(*results))) if isinstance(results[0], tuple) else sum(results)

    def save(self, write):
        write()
