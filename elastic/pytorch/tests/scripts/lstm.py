"""A word-level LSTM. It carries its hidden state from batch to batch, updates by hand, and anneals on a plateau."""

import torch
from torch import nn

import ringrun  # changed

WORDS, COLUMNS, WINDOW, WIDTH = 30, 10, 6, 12


class LanguageModel(nn.Module):
    def __init__(self):
        super().__init__()
        self.words = nn.Embedding(WORDS, WIDTH)
        self.lstm = nn.LSTM(WIDTH, WIDTH, num_layers=2)
        self.scores = nn.Linear(WIDTH, WORDS)

    def forward(self, tokens, hidden):
        output, hidden = self.lstm(self.words(tokens), hidden)
        return self.scores(output).flatten(0, 1).log_softmax(1), hidden


def corpus(length):
    return (torch.randint(1, 3, (length * COLUMNS,)).cumsum(0) % WORDS).view(COLUMNS, length).t()


def window(text, number):
    piece = text[number * WINDOW : (number + 1) * WINDOW + 1]
    return piece[:-1], piece[1:].flatten()


def train():
    hidden = (torch.zeros(2, COLUMNS, WIDTH), torch.zeros(2, COLUMNS, WIDTH))
    windows = -(-(len(training) - 1) // WINDOW)
    for number, columns in enumerate(ring.sampler(COLUMNS, batch=COLUMNS, steps=windows, shuffle=False)):  # changed
        tokens, targets = window(training[:, columns], number)  # changed
        model.zero_grad()
        output, hidden = model(tokens, tuple(each[:, columns] for each in hidden))  # changed
        hidden = ring.gather(hidden, dim=1)  # changed
        nn.functional.nll_loss(output, targets).backward()

        nn.utils.clip_grad_norm_(model.parameters(), 0.25)
        for p in model.parameters():
            p.data.sub_(rate * p.grad)


torch.manual_seed(0)
training, validation = corpus(58), corpus(20)
model = LanguageModel()
ring = ringrun.join(model)  # changed

rate = 8.0
best = None
for _ in range(5):
    train()
    with torch.no_grad():
        loss = nn.functional.nll_loss(model(validation[:-1], None)[0], validation[1:].flatten()).item()
    if best is None or loss < 0.9 * best:
        best = loss
    else:
        rate /= 2
torch.save({**model.state_dict(), "rate": rate}, "result.pt")
