"""Generates a model, an optimizer and further state from a seed, and trains them with a Replica."""

import copy
import inspect
import random

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import ringrun

STEPS = 10
WIDTH = 12

OPTIMIZERS = [
    ("SGD", {}),
    ("SGD", {"momentum": 0.9}),
    ("SGD", {"momentum": 0.8, "nesterov": True, "weight_decay": 0.01}),
    ("Adam", {}),
    ("Adam", {"amsgrad": True}),
    ("AdamW", {}),
]
UNSHARED = [("RMSprop", {"momentum": 0.5, "centered": True}), ("Adagrad", {}), ("Adamax", {}), ("NAdam", {}), ("Flat", {})]


class Flat(torch.optim.Optimizer):
    """Keeps two moments as views of one tensor, whatever the strides of the parameter."""

    def __init__(self, params, lr):
        super().__init__(params, {"lr": lr})

    @torch.no_grad()
    def step(self):
        for group in self.param_groups:
            for p in filter(lambda p: p.grad is not None, group["params"]):
                state = self.state[p]
                if not state:
                    state["both"] = p.new_zeros(2, *p.shape)
                    state["first"], state["second"] = state["both"]
                state["both"].mul_(0.9)
                state["first"].view(-1).add_(p.grad.flatten())
                state["second"].add_(p.grad.abs())
                p.sub_(group["lr"] * state["first"] / (1 + state["second"]))


# Each layer keeps the width. Its method update runs inside the if.


class Convolution(nn.Conv2d):
    def __init__(self, choices):
        super().__init__(3, 3, 3, padding=1)
        self.to(memory_format=choices.choice([torch.channels_last, torch.channels_last, torch.contiguous_format]))

    def forward(self, x):
        return super().forward(x.reshape(-1, 3, 2, 2)).flatten(1)


class Transposed(nn.Linear):
    def __init__(self, choices):
        super().__init__(WIDTH, WIDTH)
        self.weight = nn.Parameter(self.weight.detach().T.clone(), requires_grad=choices.random() < 0.8)


class Tied(nn.Sequential):
    def __init__(self, choices):
        super().__init__(nn.Linear(WIDTH, WIDTH), nn.Tanh(), nn.Linear(WIDTH, WIDTH))
        self[2].weight = self[0].weight


class Normalised(nn.BatchNorm1d):
    def __init__(self, choices):
        super().__init__(WIDTH, momentum=choices.choice([0.1, None]))


class Buffered(nn.Module):
    """Has a random buffer, which updates change in one of several ways from some step on."""

    def __init__(self, choices):
        super().__init__()
        self.shape = choices.choice([(), (WIDTH,), (3, WIDTH), (1500, WIDTH), (17000,)])
        self.way = choices.choice(["never", "in place", "data", "replaced", "transposed", "grows", "retyped", "late"])
        self.first = choices.randrange(1, STEPS - 2)

        value = torch.randint(1, 9, self.shape) if self.way == "retyped" else torch.rand(self.shape)
        self.register_buffer("value", None if self.way == "late" else value, persistent=choices.random() < 0.5)

    def forward(self, x):
        return x if self.value is None else x + self.value.to(x.dtype).mean()

    def update(self, steps):
        if steps not in (self.first, self.first + 2):
            return
        if self.value is None:
            self.value = torch.rand(self.shape)
        elif self.way in ("in place", "late"):
            self.value.mul_(0.7)
        elif self.way == "data":
            self.value.data.mul_(0.7)
        elif self.way in ("replaced", "retyped"):
            self.value = self.value * 0.7
        elif self.way == "transposed":
            self.value = (self.value * 0.7).t().contiguous().t()
        elif self.way == "grows":
            self.value = torch.cat([self.value.flatten(), self.value.new_ones(2)])


class Extra(nn.Module):
    def __init__(self, choices):
        super().__init__()
        self.kept = {"gain": 1.0, "shift": torch.rand(2, WIDTH)}

    def get_extra_state(self):
        return self.kept

    def set_extra_state(self, state):
        self.kept = state

    def forward(self, x):
        return x * self.kept["gain"] + self.kept["shift"].to(x.dtype).mean(0)

    def update(self, steps):
        self.kept = {"gain": self.kept["gain"] * 0.95, "shift": self.kept["shift"] + torch.rand(2, WIDTH) / 9}


class OwnEntry(nn.Module):
    def __init__(self, choices):
        super().__init__()
        self.gain = 1.0

    def _save_to_state_dict(self, destination, prefix, keep_vars):
        destination[prefix + "gain"] = torch.tensor(self.gain, dtype=torch.float64)

    def _load_from_state_dict(self, state_dict, prefix, *_):
        self.gain = state_dict[prefix + "gain"].item()

    def forward(self, x):
        return x * self.gain

    def update(self, steps):
        self.gain *= 1.02


class Cached(nn.Module):
    """Has a table that grows with the rows that this process has seen, as a rotary embedding does."""

    def __init__(self, choices):
        super().__init__()
        self.length = choices.randrange(2)
        self.register_buffer("cache", torch.zeros(1) if self.length else None, persistent=False)

    def forward(self, x):
        positions = (x.detach().sum(1).abs() * 3).long().clamp(max=50)
        if positions.max() >= self.length:
            self.length = int(positions.max()) + 1
            self.register_buffer("cache", torch.arange(self.length) / 64, persistent=False)
        return x + self.cache[positions, None].to(x.dtype)


LAYERS = [Convolution, Convolution, Transposed, Tied, Normalised, Buffered, Buffered, Buffered, Extra, OwnEntry, Cached]


class Network(nn.Sequential):
    """A generated model, with its optimizer, its averaged copy, and a dict of tensors that are views of each other."""

    def __init__(self, seed, can_share):
        choices = random.Random(seed)
        layers = [kind(choices) for kind in choices.choices(LAYERS, k=choices.randint(2, 5))]
        super().__init__(nn.Linear(WIDTH, WIDTH), nn.Tanh(), *layers, nn.Tanh(), nn.Linear(WIDTH, 2))
        self.to(choices.choice([torch.float32, torch.float64]))

        self.state = {"kept": {}}
        if choices.random() < 0.3:
            self.state["average"] = copy.deepcopy(self)
        self.optimizer = _optimizer(self, choices, OPTIMIZERS if can_share else OPTIMIZERS + UNSHARED)
        self.state["scheduler"] = torch.optim.lr_scheduler.ExponentialLR(self.optimizer, 0.9)

        self.ties_at = choices.randrange(STEPS)
        if not self.ties_at:
            self._tie()

    def _tie(self):
        table = torch.zeros(WIDTH, 3).T
        self.state["kept"].update(table=table, again=table, row=table[1])

    def loss(self, x):
        x = x.to(self[0].weight.dtype)
        return (self(x) - x[:, :2]).square().mean()

    @torch.no_grad()
    def update(self, steps):
        for layer in self:
            if hasattr(layer, "update"):
                layer.update(steps)
        self.state["scheduler"].step()
        if "average" in self.state:
            for mean, p in zip(self.state["average"].parameters(), self.parameters()):
                mean.lerp_(p, 0.3)

        kept = self.state["kept"]
        if steps == self.ties_at:
            self._tie()
            kept["weights"] = self[0].weight.detach()[1:3]
        if kept:
            kept["table"].add_(self[0].bias)

    def outcome(self):
        """Returns the type, the shape, the order and the bytes of every tensor, and all other values, by their paths."""
        modules = [self, self.state.get("average", self)]
        buffers = [{name: each for name, each in module.named_buffers() if "cache" not in name} for module in modules]
        states = [each.state_dict() for each in (*modules, self.optimizer)]
        return dict(_leaves([buffers, states, self.state["kept"]], ""))


def _optimizer(model, choices, kinds):
    name, options = choices.choice(kinds)
    kind = getattr(torch.optim, name, Flat)
    way = choices.choice(["plain", "foreach", "fused"])
    is_possible = way != "fused" or "fused" in inspect.signature(torch.optim.Adagrad).parameters  # on the CPU
    if is_possible and way in inspect.signature(kind).parameters:
        options = {**options, way: True}

    parameters = list(model.parameters())
    groups = [parameters] if choices.random() < 0.5 else [parameters[::2], parameters[1::2]]
    return kind([{"params": each} for each in groups], lr=0.01, **options)


def _leaves(value, path):
    if isinstance(value, (dict, list)):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _leaves(item, f"{path}/{key}")
    elif torch.is_tensor(value):
        assert value.isfinite().all(), path
        strides = [stride for length, stride in zip(value.shape, value.stride()) if length > 1]
        yield path, (str(value.dtype), list(value.shape), strides, value.detach().numpy().tobytes().hex())
    else:
        yield path, value


def train(seeds, start, steps=STEPS, can_share=False):
    """Trains the networks of some seeds side by side, and returns their outcomes. start seeds their first values."""
    torch.manual_seed(start)
    networks = nn.ModuleList(Network(seed, can_share) for seed in seeds)
    state = {}
    for seed, network in zip(seeds, networks):
        state.update((f"{name}{seed}", each) for name, each in network.state.items())

    data = TensorDataset(torch.randn(32, WIDTH, generator=torch.Generator().manual_seed(0)))
    replica = ringrun.Replica(networks, [each.optimizer for each in networks], **state)
    for (x,) in replica.batches(DataLoader(data, 8, shuffle=True), steps=steps, micro_batch_size=4, seed=0):
        if replica.backward(sum(each.loss(x) for each in networks)):
            replica.step()
            for network in networks:
                network.update(replica.steps)
    return replica, {seed: network.outcome() for seed, network in zip(seeds, networks)}
