"""Pictures of digits, 16 by 16, drawn as on a seven-segment display: shifted, stretched and noisy."""
import torch

SEGMENTS = ["abcdef", "bc", "abdeg", "abcdg", "bcfg", "acdfg", "acdefg", "abc", "abcdefg", "abcdfg"]


class Digits(torch.utils.data.Dataset):
    """A picture depends on its index and the seed alone, so all peers have the same data."""

    def __init__(self, count, seed):
        self.count, self.seed = count, seed

    def __len__(self):
        return self.count

    def __getitem__(self, i):
        if i >= self.count:
            raise IndexError(i)
        random = torch.Generator().manual_seed(self.seed * 1000003 + i)
        left, top, width, half = (torch.tensor([2, 1, 5, 4]) + torch.randint(3, (4,), generator=random)).tolist()
        right, middle, bottom = left + width, top + half, top + 2 * half
        across = slice(left, right + 1)
        strokes = {"a": (top, across), "g": (middle, across), "d": (bottom, across),
                   "f": (slice(top, middle), left), "b": (slice(top, middle), right),
                   "e": (slice(middle, bottom), left), "c": (slice(middle, bottom), right)}
        picture = 0.3 * torch.randn(16, 16, generator=random)
        for segment in SEGMENTS[i % 10]:
            picture[strokes[segment]] += 1
        return picture[None], i % 10


def accuracy(replica, model, data):
    """The peers share the work, and all get the same result."""
    def count_right(batch):
        x, y = batch
        return (model(x).argmax(1) == y).sum().item()

    model.eval()
    right = replica.sum(count_right, torch.utils.data.DataLoader(data, batch_size=50))
    model.train()
    return right / len(data)
