"""A sequence tagger: padding, batches of similar lengths, class weights, a vocabulary, and a trainer object."""

import random

import torch
from torch import nn
from torch.nn.utils.rnn import pack_padded_sequence, pad_packed_sequence, pad_sequence
from torch.utils.data import DataLoader

import ringrun

PAD = 0


class ByLength:
    """Batches of at most so many tokens, in an order from a generator of its own."""

    def __init__(self, sentences, tokens):
        self.set_epoch(0)
        self.batches = [[]]
        for i in sorted(range(len(sentences)), key=lambda i: len(sentences[i])):
            if (len(self.batches[-1]) + 1) * len(sentences[i]) > tokens:
                self.batches.append([])
            self.batches[-1].append(i)

    def __len__(self):
        return len(self.batches)

    def __iter__(self):
        return iter(self.random.sample(self.batches, len(self.batches)))

    def set_epoch(self, epoch):
        self.random = random.Random(3 + epoch)


class Tagger(nn.Module):
    def __init__(self):
        super().__init__()
        self.words = nn.Embedding(len(vocabulary) + 1, 8, padding_idx=PAD)
        self.gru = nn.GRU(8, 8, batch_first=True, bidirectional=True)
        self.tags = nn.Linear(16, 4)

    def forward(self, words):
        packed = pack_padded_sequence(self.words(words), (words != PAD).sum(1), batch_first=True, enforce_sorted=False)
        return self.tags(pad_packed_sequence(self.gru(packed)[0], batch_first=True)[0]).transpose(1, 2)


def collate(sentences):
    words = pad_sequence([torch.tensor([vocabulary[word] for word in each]) for each in sentences], batch_first=True)
    tags = pad_sequence([torch.tensor([1 + len(word) % 3 for word in each]) for each in sentences], batch_first=True)
    return words, tags


class Trainer:
    def __init__(self, model, loader):
        self.model = model
        self.optimizer = torch.optim.Adam(model.parameters())
        self.criterion = nn.CrossEntropyLoss(torch.tensor([0.0, 1.0, 2.5, 0.5]), ignore_index=PAD)
        self.updates = 0
        self.loader = loader
        self.replica = ringrun.Replica(model, self.optimizer)

    def update(self):
        self.updates += 1
        self.optimizer.param_groups[0]["lr"] = 0.05 * min(self.updates**-0.5, self.updates / 100)
        self.optimizer.step()

    def fit(self, epochs):
        for words, tags in self.replica.batches(self.loader, epochs=epochs):
            if self.replica.backward(self.criterion(self.model(words), tags)):
                self.update()


torch.manual_seed(0)
random.seed(0)
lexicon = "a an the cat sparrow fox runs sleeps under over near quick old river hill".split()
sentences = [random.choices(lexicon, k=random.randint(2, 14)) for _ in range(80)]
vocabulary = {word: i for i, word in enumerate(sorted(lexicon), 1)}

trainer = Trainer(Tagger(), DataLoader(sentences, batch_sampler=ByLength(sentences, 75), collate_fn=collate))
trainer.fit(5)
trainer.replica.save(lambda: torch.save(trainer.model.state_dict(), "result.pt"))
