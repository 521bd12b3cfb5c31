"""Trains a model of bench/internal/wrapped in PyTorch, with the same sizes and optimizer, and prints its speed."""

import argparse
import time

import torch
from torch import nn

SIDE = 28
CLASSES = 10
BATCH = 100
WARM_UP_STEPS = 3

# The widths and the heads of the GPTs, and the sizes that both have.
GPTS = {"gpt64": (64, 8), "gpt256": (256, 4)}
LAYERS = 3
CONTEXT = 64
VOCABULARY = 96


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


def build(name: str) -> tuple[nn.Module, torch.optim.Optimizer]:
    model: nn.Module
    if name in GPTS:
        model = GPT(*GPTS[name])
        return model, torch.optim.Adam(model.parameters(), lr=3e-4, fused=True)
    if name == "shallow":
        model = perceptron(128)
        return model, torch.optim.Adam(model.parameters(), fused=True)

    model = convnet() if name == "convnet" else perceptron(300, 100)
    return model, torch.optim.RMSprop(model.parameters(), lr=0.001, alpha=0.999)


def dataset(name: str, rows: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Returns the inputs and the labels. In a sequence, a token is 1 to 3 above the last."""
    if name not in GPTS:
        return torch.rand(rows, SIDE * SIDE) / 2, torch.randint(CLASSES, (rows,))

    tokens = torch.randint(1, 4, (rows, CONTEXT + 1)).cumsum(1) % VOCABULARY
    return tokens[:, :-1].contiguous(), tokens[:, 1:].contiguous()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-model", choices=["shallow", "mlp", "convnet", *GPTS], required=True)
    parser.add_argument("-rows", type=int, required=True)
    parser.add_argument("-epochs", type=int, required=True)
    parser.add_argument("-batch", type=int, default=BATCH)
    parser.add_argument("-threads", type=int, default=2)
    parser.add_argument("-float32", action="store_true")
    args = parser.parse_args()

    torch.set_num_threads(args.threads)
    torch.set_default_dtype(torch.float32 if args.float32 else torch.float64)
    torch.set_flush_denormal(True)  # as ringrun's solvers do with their state
    model, optimizer = build(args.model)
    inputs, labels = dataset(args.model, args.rows)

    def step(first: int) -> None:
        rows = slice(first, first + args.batch)
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(inputs[rows]), labels[rows].flatten()).backward()
        optimizer.step()

    for _ in range(WARM_UP_STEPS):
        step(0)

    began = time.perf_counter()
    for _ in range(args.epochs):
        for first in range(0, args.rows, args.batch):
            step(first)
    print(f"samples/s: {args.epochs * args.rows / (time.perf_counter() - began):.1f}")


if __name__ == "__main__":
    main()
