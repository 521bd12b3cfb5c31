"""Trains a model of bench/internal/wrapped in PyTorch, with the same sizes and optimizer, and prints its speed."""

import argparse
import time
from collections.abc import Callable

import torch
from torch import nn

SIDE = 28
CLASSES = 10
BATCH = 100
WARM_UP_STEPS = 2

# The widths and the heads of the GPTs, and the sizes that both have.
GPTS = {"gpt64": (64, 8), "gpt192": (192, 4), "gpt256": (256, 4)}
LAYERS = 3
CONTEXT = 64
VOCABULARY = 96

# The sizes of the recommender.
USERS = 20_000
ITEMS = 10_000
EMBEDDING_WIDTH = 32


def perceptron(*widths: int) -> nn.Module:
    layers: list[nn.Module] = []
    for inputs, outputs in zip((SIDE * SIDE, *widths), widths):
        layers += [nn.Linear(inputs, outputs), nn.ReLU()]
    return nn.Sequential(*layers, nn.Linear(widths[-1], CLASSES))


def convnet() -> nn.Module:
    layers: list[nn.Module] = [nn.Unflatten(1, (1, SIDE, SIDE))]
    for inputs, outputs in [(1, 32), (32, 64), (64, 128)]:
        layers += [nn.Conv2d(inputs, outputs, 3, padding=1, bias=False), nn.ReLU(), nn.MaxPool2d(2), nn.Dropout(0.2)]
    layers += [nn.Flatten(), nn.Linear(128 * 3 * 3, 625), nn.ReLU(), nn.Dropout(0.5)]
    return nn.Sequential(*layers, nn.Linear(625, CLASSES))


class Block(nn.Module):
    """A layer of GPT-2. It has one product for queries, keys and values, and torch's fused attention, layer norm and GELU."""

    def __init__(self, width: int, heads: int) -> None:
        super().__init__()
        self.heads = heads
        self.before = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width))
        self.after = nn.Linear(width, width)
        self.perceptron = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        queries, keys, values = (part.unflatten(2, (self.heads, -1)).transpose(1, 2) for part in self.before(x).chunk(3, dim=2))
        y = nn.functional.scaled_dot_product_attention(queries, keys, values, is_causal=True)
        x = x + self.after(y.transpose(1, 2).flatten(2))
        result: torch.Tensor = x + self.perceptron(x)
        return result


class GPT(nn.Module):
    def __init__(self, width: int, heads: int) -> None:
        super().__init__()
        self.tokens = nn.Embedding(VOCABULARY, width)
        self.positions = nn.Parameter(torch.empty(CONTEXT, width))
        self.layers = nn.Sequential(*(Block(width, heads) for _ in range(LAYERS)), nn.LayerNorm(width), nn.Linear(width, VOCABULARY))
        for weight in self.parameters():
            if weight.dim() == 2:
                nn.init.normal_(weight, std=0.02)

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        logits: torch.Tensor = self.layers(self.tokens(tokens) + self.positions)
        return logits.flatten(0, 1)


class Classifier(nn.Module):
    """Adds the loss to a network, as the two models below have it."""

    def __init__(self, network: nn.Module) -> None:
        super().__init__()
        self.network = network

    def forward(self, inputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        return nn.functional.cross_entropy(self.network(inputs), labels.flatten())


class Autoencoder(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        latent = 8
        self.encoder = nn.Sequential(nn.Linear(SIDE * SIDE, 256), nn.ReLU(), nn.Linear(256, 128), nn.Tanh(), nn.Linear(128, 2 * latent))
        self.decoder = nn.Sequential(
            nn.Linear(latent + CLASSES, 128), nn.Tanh(), nn.Linear(128, 256), nn.ReLU(), nn.Linear(256, SIDE * SIDE), nn.Sigmoid()
        )

    def forward(self, images: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        mean, log_deviation = self.encoder(images).chunk(2, dim=1)
        deviation = log_deviation.exp()
        code = torch.cat([mean + deviation * torch.randn_like(mean), nn.functional.one_hot(labels, CLASSES)], dim=1)

        divergence: torch.Tensor = (mean.square() + deviation.square()) / 2 - log_deviation
        return nn.functional.mse_loss(self.decoder(code), images) + divergence.mean()


class Recommender(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.table = nn.Embedding(USERS + ITEMS, EMBEDDING_WIDTH, sparse=True)  # so that only the rows of a batch travel
        self.layers = nn.Sequential(
            nn.Flatten(), nn.Linear(2 * EMBEDDING_WIDTH, 128), nn.ReLU(), nn.Linear(128, 64), nn.ReLU(), nn.Linear(64, 1, bias=False)
        )

    def forward(self, pairs: torch.Tensor, ratings: torch.Tensor) -> torch.Tensor:
        return nn.functional.mse_loss(self.layers(self.table(pairs)), ratings)


def build(name: str) -> nn.Module:
    """Returns a module that takes the inputs and the labels of a batch, and returns its loss."""
    if name in GPTS:
        return Classifier(GPT(*GPTS[name]))

    builders: dict[str, Callable[[], nn.Module]] = {
        "shallow": lambda: Classifier(perceptron(128)),
        "mlp": lambda: Classifier(perceptron(300, 100)),
        "convnet": lambda: Classifier(convnet()),
        "vae": Autoencoder,
        "recommender": Recommender,
    }
    return builders[name]()


def optimizer_for(name: str, model: nn.Module) -> torch.optim.Optimizer:
    if name in ("mlp", "convnet"):
        return torch.optim.RMSprop(model.parameters(), lr=0.001, alpha=0.999)

    # The torch that Horovod needs has no fused update for CPUs.
    return torch.optim.Adam(model.parameters(), lr=3e-4 if name in GPTS else 0.001, fused=torch.__version__ >= "2.4")


def dataset(name: str, rows: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Returns the inputs and the labels. In a sequence, a token is 1 to 3 above the last."""
    if name == "recommender":
        pairs = torch.stack([torch.randint(USERS, (rows,)), USERS + torch.randint(ITEMS, (rows,))], dim=1)
        return pairs, (pairs % 3).sum(dim=1, keepdim=True).to(torch.get_default_dtype())
    if name not in GPTS:
        return torch.rand(rows, SIDE * SIDE) / 2, torch.randint(CLASSES, (rows,))

    tokens = torch.randint(1, 4, (rows, CONTEXT + 1)).cumsum(1) % VOCABULARY
    return tokens[:, :-1].contiguous(), tokens[:, 1:].contiguous()


def update(optimizer: torch.optim.Optimizer) -> None:
    """Adam moves all rows of a table, so it needs a dense gradient."""
    for weight in optimizer.param_groups[0]["params"]:
        if weight.grad.is_sparse:
            weight.grad = weight.grad.to_dense()
    optimizer.step()
    optimizer.zero_grad()


def steps_per_second(step: Callable[[torch.Tensor, torch.Tensor], None], name: str, rows: int, batch: int, epochs: int) -> float:
    inputs, labels = dataset(name, rows)
    firsts = epochs * list(range(0, rows, batch))

    for number, first in enumerate(firsts):
        if number <= WARM_UP_STEPS:
            began = time.perf_counter()
        step(inputs[first : first + batch], labels[first : first + batch])
    return (len(firsts) - WARM_UP_STEPS) / (time.perf_counter() - began)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-model", choices=["shallow", "mlp", "convnet", "vae", "recommender", *GPTS], required=True)
    parser.add_argument("-rows", type=int, required=True)
    parser.add_argument("-epochs", type=int, required=True)
    parser.add_argument("-batch", type=int, default=BATCH)
    parser.add_argument("-threads", type=int, default=2)
    parser.add_argument("-float32", action="store_true")
    parser.add_argument("-compile", action="store_true")
    args = parser.parse_args()

    torch.set_num_threads(args.threads)
    torch.set_default_dtype(torch.float32 if args.float32 else torch.float64)
    torch.set_flush_denormal(True)  # as ringrun's solvers do with their state
    model = build(args.model)
    optimizer = optimizer_for(args.model, model)
    if args.compile:
        model.compile()

    def step(inputs: torch.Tensor, labels: torch.Tensor) -> None:
        model(inputs, labels).backward()
        update(optimizer)

    print(f"samples/s: {args.batch * steps_per_second(step, args.model, args.rows, args.batch, args.epochs):.1f}")


if __name__ == "__main__":
    main()
