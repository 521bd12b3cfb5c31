"""A word-level LSTM. It carries its hidden state from batch to batch, and anneals on a plateau."""

import torch
from torch import nn
from torch.utils.data import DataLoader

import ringrun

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


def window(pairs):
    """A row of a batch is a column of the text. All rows of a batch have the same window."""
    start = pairs[0][0] * WINDOW
    piece = training[start : start + WINDOW + 1, [column for _, column in pairs]]
    return piece[:-1], piece[1:].flatten()


def first_hidden():
    return torch.zeros(2, COLUMNS, WIDTH), torch.zeros(2, COLUMNS, WIDTH)


torch.manual_seed(0)
training, validation = corpus(58), corpus(20)
windows = -(-(len(training) - 1) // WINDOW)
pairs = [(number, column) for number in range(windows) for column in range(COLUMNS)]
loader = DataLoader(pairs, COLUMNS, collate_fn=window)
model = LanguageModel()
optimizer = torch.optim.SGD(model.parameters(), lr=8.0)

best = None
hidden = first_hidden()
replica = ringrun.Replica(model, optimizer)
for tokens, targets in replica.batches(loader, epochs=5):
    output, own = model(tokens, tuple(each[:, replica.rows].contiguous() for each in hidden))
    if replica.backward(nn.functional.nll_loss(output, targets), gather=tuple(each.transpose(0, 1) for each in own)):
        replica.step(max_grad_norm=0.25)
        hidden = tuple(each.transpose(0, 1) for each in replica.gathered)

        if replica.ends_epoch:
            hidden = first_hidden()
            with torch.no_grad():
                loss = nn.functional.nll_loss(model(validation[:-1], None)[0], validation[1:].flatten()).item()
            if best is None or loss < 0.9 * best:
                best = loss
            else:
                optimizer.param_groups[0]["lr"] /= 2

replica.save(lambda: torch.save({**model.state_dict(), "rate": optimizer.param_groups[0]["lr"]}, "result.pt"))
