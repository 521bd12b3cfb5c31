"""An ordinary script, in parts that tests replace. It makes 4 epochs of 7 steps."""

import textwrap

PARTS = {
    "imports": """
        import itertools, os, random, signal, sys, time
        import torch
        import torch.nn.functional as F
        from torch import nn
        from torch.utils.data import DataLoader, TensorDataset
        import ringrun
    """,
    "data": """
        torch.manual_seed(0)
        X = torch.randn(100, 6)
        Y = X[:, :3].argmax(1)
        data = TensorDataset(X, Y)
    """,
    "model": "model = nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3))",
    "optimizer": "optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)",
    "before": "",
    "loader": "loader = DataLoader(data, batch_size=16, shuffle=True)",
    "replica": "replica = ringrun.Replica(model, optimizer)",
    "setup": "",
    "batches": "for x, y in replica.batches(loader, epochs=4):",
    "first": "",
    "loss": "loss = F.cross_entropy(model(x), y)",
    "backward": "if replica.backward(loss):",
    "update": "replica.step()",
    "last": "",
    "after": "",
    "save": 'replica.save(lambda: torch.save(dict(model.state_dict()), "result.pt"))',
}

DEPTHS = {"first": 1, "loss": 1, "backward": 1, "update": 2, "last": 2}


def write(loop=None, **changes):
    """Returns the script with some parts replaced. loop replaces all from batches to last."""
    assert changes.keys() <= PARTS.keys()
    parts = {**PARTS, **changes}
    if loop is not None:
        parts.update(dict.fromkeys(DEPTHS, ""), batches=loop)

    blocks = [textwrap.indent(textwrap.dedent(text).strip(), "    " * DEPTHS.get(name, 0)) for name, text in parts.items()]
    return "".join(f"{block}\n" for block in blocks if block)
