"""Stands for ringrun.Replica in a plain torch loop over whole batches. Only the order of shuffled rows is from ringrun."""

import concurrent.futures
import functools
import multiprocessing

import torch
from torch.utils.data import DataLoader, RandomSampler

import ringrun

MOST_EPOCHS = 4


class PlainReplica:
    """rates has a learning rate for each number of steps after which the rate is to change."""

    def __init__(self, model, optimizer, rates, **state):
        self.steps = 0
        self.loss = None
        self.ends_epoch = False
        self._model = model
        self._optimizer = optimizer
        self._rates = rates

    def batches(self, loader, epochs, micro_batch_size=None, seed=None):
        count = len(loader.dataset)
        orders = [range(count)] * epochs
        if isinstance(loader.sampler, RandomSampler):
            orders = shuffled_orders(count, torch.initial_seed(), seed)

        for epoch in range(epochs):
            for index in range(len(loader)):
                if self.steps in self._rates:
                    self._optimizer.param_groups[0]["lr"] = self._rates[self.steps]
                self.ends_epoch = index == len(loader) - 1
                rows = orders[epoch][index * loader.batch_size :][: loader.batch_size]
                yield loader.collate_fn([loader.dataset[row] for row in rows])

    def backward(self, loss, weight=None):
        loss.backward()
        self.loss = loss.item()
        self.steps += 1
        return True

    def step(self, max_grad_norm=None):
        if max_grad_norm:
            torch.nn.utils.clip_grad_norm_(self._model.parameters(), max_grad_norm)
        self._optimizer.step()
        self._optimizer.zero_grad(set_to_none=True)

    @torch.no_grad()
    def sum(self, function, loader):
        return sum(map(function, loader))


@functools.cache
def shuffled_orders(count, torch_seed, seed):
    """Returns the rows of each epoch, as a lone Replica shuffles them. It runs in a fork, and leaves nothing behind."""
    with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        orders = pool.submit(_shuffle, count, torch_seed, seed).result()
    assert len(orders) == MOST_EPOCHS and all(sorted(order) == list(range(count)) for order in orders), orders
    return orders


def _shuffle(count, torch_seed, seed):
    torch.manual_seed(torch_seed)
    model = torch.nn.Linear(1, 1)
    seen = {"orders": []}
    replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), lr=0.1), seen=seen)

    loader = DataLoader(range(count), batch_size=count, shuffle=True)
    for rows in replica.batches(loader, epochs=MOST_EPOCHS, **({} if seed is None else {"seed": seed})):
        if replica.backward(model(torch.ones(len(rows), 1)).mean()):
            replica.step()
            seen["orders"].append(rows.tolist())
    return seen["orders"]
