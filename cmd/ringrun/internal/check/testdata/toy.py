"""The data and the models that the scripts share. An epoch has ten steps."""

import sys

import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils.rnn import pad_sequence
from torch.utils.data import DataLoader, TensorDataset

ROWS = 200
BATCH_SIZE = 20
EPOCHS = 5
FEATURES = 16
CLASSES = 3
WORDS = 12
PADDING = 0


def run_case(functions):
    """Calls the function that the script's argument names, with hyphens in place of underscores."""
    torch.manual_seed(0)
    functions[sys.argv[1].replace("-", "_")]()


def points(seed=1):
    """Returns inputs, and as their class the largest of the first features."""
    x = torch.randn(ROWS, FEATURES, generator=torch.Generator().manual_seed(seed))
    return x, x[:, :CLASSES].argmax(1)


def validation_points():
    """Returns mostly mislabelled points, whose loss rises as the model learns. So an early epoch is the best."""
    x, y = points(seed=2)
    y[ROWS // 3 :] = (y[ROWS // 3 :] + 1) % CLASSES
    return x, y


@torch.no_grad()
def validate(model):
    x, y = validation_points()
    loss = cross_entropy(model(x), y).item()
    print(f"validation loss {loss:.4f}")
    return loss


def loader(data=None, **options):
    if data is None:
        data = TensorDataset(*points())
    return DataLoader(data, batch_size=BATCH_SIZE, shuffle=True, **options)


def sentence_loader():
    """Returns a loader of words that pads to the longest sentence. Long sentences are rare."""
    generator = torch.Generator().manual_seed(3)
    lengths = 2 + (20 * torch.rand(ROWS, generator=generator) ** 4).long()
    sentences = [torch.randint(1, WORDS, (length,), generator=generator) for length in lengths.tolist()]
    return loader(sentences, collate_fn=lambda rows: pad_sequence(rows, batch_first=True, padding_value=PADDING))


def token_loss(logits, words):
    """Returns the mean loss of the words that are not padding."""
    labels = (words % CLASSES).masked_fill(words == PADDING, -100)
    return cross_entropy(logits.flatten(0, 1), labels.flatten())


def mlp(*middle):
    return nn.Sequential(nn.Linear(FEATURES, 32), nn.Tanh(), *middle, nn.Linear(32, CLASSES))


def sgd(model):
    return torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.5)


class NoisyPoints(TensorDataset):
    """Augments the points with noise from the global generator."""

    def __init__(self):
        super().__init__(*points())

    def __getitem__(self, index):
        x, y = super().__getitem__(index)
        return x + 0.3 * torch.randn(FEATURES), y
