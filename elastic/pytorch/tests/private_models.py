"""Models as their users write them. MODELS gives a function that builds each, and one that draws an input for it."""

import math

import torch
import torch.nn.functional as F
from private_steps import Net
from torch import nn


class Block(nn.Module):
    def __init__(self, width, heads):
        super().__init__()
        self.heads = heads
        self.norm = nn.LayerNorm(width)
        self.inward = nn.Linear(width, 3 * width)
        self.outward = nn.Linear(width, width)
        self.mlp = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width))

    def forward(self, x):
        B, T, C = x.size()
        q, k, v = (each.view(B, T, self.heads, -1).transpose(1, 2) for each in self.inward(self.norm(x)).split(C, dim=2))
        scores = (q @ k.transpose(-2, -1)) * (1 / math.sqrt(k.size(-1)))
        scores = scores.masked_fill(torch.ones(T, T).tril() == 0, -math.inf)
        x = x + self.outward((scores.softmax(-1) @ v).transpose(1, 2).contiguous().view(B, T, C))
        return x + self.mlp(x) / C**0.5


class GPT(nn.Module):
    """Opacus needs positions for each sample, and so cannot train the usual form."""

    def __init__(self, is_usual):
        super().__init__()
        self.is_usual = is_usual
        self.tokens = nn.Embedding(20, 16)
        self.positions = nn.Embedding(6, 16)
        self.block = Block(16, 2)
        self.head = nn.Linear(16, 20, bias=False)
        if is_usual:
            self.head.weight = self.tokens.weight

    def forward(self, ids):
        positions = torch.arange(ids.shape[1])
        x = self.tokens(ids) + self.positions(positions if self.is_usual else positions.expand_as(ids))
        return self.head(self.block(x))[:, -1]


def mlp():
    return nn.Sequential(nn.Flatten(), nn.Linear(36, 16), nn.ReLU(), nn.Linear(16, 3))


def convnet():
    first = [nn.Conv2d(2, 4, 3, padding=1), nn.GroupNorm(2, 4), nn.ReLU(), nn.MaxPool2d(2)]
    return nn.Sequential(*first, nn.Conv2d(4, 6, 2, groups=2), nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(6, 3))


def decoder():
    layers = [nn.ConvTranspose2d(2, 4, 3, 2), nn.InstanceNorm2d(4, affine=True), nn.PReLU(4), nn.Upsample(scale_factor=2)]
    last = nn.Conv2d(4, 2, 3, padding="same", padding_mode="reflect")
    return nn.Sequential(*layers, last, nn.AvgPool2d(9), nn.Flatten())


def encoder(batch_first, dropout=0.0):
    def forward(net, ids):
        x = net.tokens(ids if batch_first else ids.t())
        return net.layers(x, src_key_padding_mask=ids < 3).mean(int(batch_first))

    layer = nn.TransformerEncoderLayer(8, 2, 16, dropout, batch_first=batch_first)
    layers = nn.TransformerEncoder(layer, 2, enable_nested_tensor=False)
    return Net(forward, tokens=nn.Embedding(20, 8, padding_idx=4), layers=layers)


def class_token():
    def forward(net, x):
        x = torch.cat([net.token.expand(len(x), -1, -1), x], 1)
        x += net.positions
        return net.attention(x, x, x)[0][:, 0] * net.scale.exp()

    attention = nn.MultiheadAttention(6, 2, batch_first=True)
    return Net(forward, token=torch.randn(1, 1, 6), positions=torch.randn(7, 6), scale=torch.ones(()), attention=attention)


def cell():
    def forward(net, x):
        state = net.initial.repeat(x.size(0), 1)
        outputs = torch.empty(len(x), 6, 4)
        for t in range(x.size(1)):
            outputs[:, t] = state = net.cell(x[:, t], state)
        return outputs.amax(1)

    return Net(forward, cell=nn.GRUCell(6, 4), initial=torch.randn(1, 4))


def recurrent(kind):
    return Net(lambda net, x: net.layer(x)[0].mean(1), layer=kind(6, 4, 2, batch_first=True, bidirectional=True))


def matrix():
    return torch.randn(6, 6)


def image():
    return torch.randn(2, 6, 6)


def tokens():
    return torch.randint(20, (6,))


MODELS = {
    "mlp": (mlp, matrix),
    "convnet": (convnet, image),
    "gpt": (lambda: GPT(is_usual=False), tokens),
    "tied gpt": (lambda: GPT(is_usual=True), tokens),
    "encoder": (lambda: encoder(batch_first=True), tokens),
    "time-first encoder": (lambda: encoder(batch_first=False), tokens),
    "decoder": (decoder, image),
    "class token": (class_token, matrix),
    "cell": (cell, matrix),
    "lstm": (lambda: recurrent(nn.LSTM), matrix),
    "gru": (lambda: recurrent(nn.GRU), matrix),
    "bag": (lambda: nn.EmbeddingBag(20, 3), tokens),
    "sparse": (lambda: nn.Sequential(nn.Embedding(20, 3, sparse=True), nn.Flatten()), tokens),
    "wide": (lambda: nn.Sequential(nn.Linear(6, 64), nn.ReLU(True), nn.Linear(64, 64), nn.Flatten()), matrix),
    "bilinear": (lambda: Net(lambda net, x: net.layer(x[:, 0], x[:, 1]), layer=nn.Bilinear(6, 6, 3)), matrix),
    "einsum": (lambda: Net(lambda net, x: torch.einsum("ij,bjk->bi", F.normalize(net.w), x), w=matrix()), matrix),
    "samples last": (lambda: Net(lambda net, x: (net.w @ x[:, 0].T).T, w=matrix()), matrix),
    "fourier": (lambda: Net(lambda net, x: (torch.fft.fft(x) * net.w).real.sum(1), w=matrix()), matrix),
}
