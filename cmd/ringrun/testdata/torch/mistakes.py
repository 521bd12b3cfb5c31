"""What a script may get wrong is refused, with the way out."""
import torch
from torch.utils.data import DataLoader

import ringrun
from nets import Net, Points


def refused(words, call):
    try:
        call()
    except ringrun.Error as e:
        assert words in str(e), e
    else:
        raise AssertionError(f"not refused: {words}")


def train(batches):
    for x, _, _ in batches:
        net(x).sum().backward()
        optimizer.step()


data, net = Points(64), Net(8, False)
optimizer = torch.optim.SGD(net.parameters(), lr=0.01)
lazy = torch.nn.LazyLinear(2)
refused("needs a model, but got SGD", lambda: ringrun.join(optimizer))
refused("LBFGS", lambda: ringrun.join(net, torch.optim.LBFGS(net.parameters())))
refused("run the model once", lambda: ringrun.join(lazy, optimizer))
ring = ringrun.join(net, optimizer)
refused("a second time", lambda: ringrun.join(net, optimizer))
refused("call ring.sampler before", lambda: list(ring.epochs(1)))
refused("count is <nets.Points", lambda: ring.sampler(data, batch=8))
refused("batch is 0", lambda: ring.sampler(len(data), batch=0))
refused("put it into a dict", lambda: ring.keep(3))
refused("needs a function", lambda: ring.save("m.pt"))
refused("an IterableDataset only if", lambda: ring.loader(DataLoader(torch.utils.data.ChainDataset([]))))
batches = ring.sampler(len(data), batch=8)
refused("batch_sampler=batches", lambda: train(DataLoader(data, sampler=batches, batch_size=8)))
refused("their batch did not come from ringrun", lambda: train(DataLoader(data)))
train(DataLoader(data, batch_sampler=batches))
refused("before the training loop", lambda: ring.keep({}))
print("all refused")
