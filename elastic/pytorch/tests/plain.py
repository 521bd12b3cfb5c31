"""Stands for ringrun in the one process that runs are compared with. Torch trains by itself, on the same batches."""

import torch

from ringrun.core.devices import own_device as device


class Replica:
    """Computes each batch at once, as docs/pytorch/replica.md describes it."""

    rows = slice(None)

    def __init__(self, model, optimizer, scaler=None, **state):
        self.model = model
        self.optimizers = optimizer if isinstance(optimizer, list) else [optimizer]
        self.scaler = scaler
        self.steps = 0

    @property
    def device(self):
        return device()

    def batches(self, loader, epochs=10**9, steps=None, micro_batch_size=None, seed=None, turns=1):
        seed = torch.initial_seed() if seed is None else seed
        loaders = loader if isinstance(loader, dict) else {0: loader}
        for self.epoch in range(epochs):
            loader = loaders.get(self.epoch, loader)
            torch.manual_seed(seed + self.epoch)
            order = read(loader, self.epoch)

            for batch in order:
                for self.turn in range(turns):
                    if self.steps == steps:
                        return
                    self.ends_epoch = batch is order[-1] and self.turn == turns - 1
                    yield batch

    def backward(self, loss, weight=None, sums=None, gather=()):
        self.model.zero_grad(set_to_none=True)
        (self.scaler.scale(loss) if self.scaler else loss).backward()
        self.loss = loss.item()
        self.sums = sums
        self.gathered = tuple(each.detach() for each in gather) if isinstance(gather, tuple) else gather.detach()
        self.steps += 1
        return True

    def step(self, max_grad_norm=None):
        if self.scaler:
            for optimizer in self.optimizers:
                self.scaler.unscale_(optimizer)
        if max_grad_norm:
            torch.nn.utils.clip_grad_norm_(self.model.parameters(), max_grad_norm)

        for optimizer in self.optimizers:
            if self.scaler:
                self.scaler.step(optimizer)
            else:
                optimizer.step()
        if self.scaler:
            self.scaler.update()

    @torch.no_grad()
    def sum(self, function, loader):
        results = list(map(function, loader))
        if isinstance(results[0], dict):
            return {key: sum(each[key] for each in results) for key in results[0]}
        return tuple(map(sum, zip(*results))) if isinstance(results[0], tuple) else sum(results)

    def save(self, write):
        write()


def read(loader, epoch):
    """Returns the batches of an epoch."""
    if isinstance(loader.dataset, torch.utils.data.IterableDataset):
        return list(loader)
    if hasattr(loader.batch_sampler, "set_epoch"):
        loader.batch_sampler.set_epoch(epoch)
    return [loader.collate_fn([loader.dataset[i] for i in each]) for each in list(loader.batch_sampler)]
