"""Stands for ringrun in the one process that runs are compared with. Torch trains by itself, on the same batches."""

import torch

from ringrun.core.devices import own_device as device  # noqa: F401


class Replica:
    """Computes each batch at once, as docs/pytorch/replica.md describes it."""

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
