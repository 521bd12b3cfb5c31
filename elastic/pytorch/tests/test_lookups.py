"""The rows of a large embedding have the bits of autograd's whole table."""

import pytest
import torch
import torch.nn.functional as F
from harness import assert_same
from torch import nn
from torch.utils.checkpoint import checkpoint

from ringrun.core import lookups
from ringrun.core.model import Model

TOKENS = torch.tensor([[3, 0, 3, 7], [9, 3, 0, 1]])


def with_hook(table):
    looked_up = table(TOKENS)
    looked_up.grad_fn.register_hook(lambda inputs, _: (2 * inputs[0],))
    return looked_up


@pytest.mark.versions
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
@pytest.mark.parametrize(
    "options, forward, is_diverted",
    [
        ({}, lambda table: table(TOKENS), True),
        ({}, lambda table: table(TOKENS[0, 0].int()), True),
        ({}, lambda table: table(TOKENS[:0]), True),
        ({"padding_idx": 0}, lambda table: table(TOKENS), True),
        ({"padding_idx": -1, "scale_grad_by_freq": True}, lambda table: table(TOKENS), True),
        ({}, lambda table: table(TOKENS) * table(TOKENS.flip(1)) + table(TOKENS[0]), True),
        ({}, lambda table: F.linear(table(TOKENS).tanh(), table.weight), True),
        ({}, lambda table: F.embedding(TOKENS, 2 * table.weight), False),
        ({}, lambda table: checkpoint(table, TOKENS, use_reentrant=False), False),
        ({}, with_hook, False),
    ],
)
def test_bits_of_autograd(monkeypatch, dtype, options, forward, is_diverted):
    monkeypatch.setattr(lookups, "LEAST_BYTES", 0)
    torch.manual_seed(0)
    table = nn.Embedding(10, 5, dtype=dtype, **options)
    (want,) = torch.autograd.grad(forward(table).sin().sum(), table.weight)

    delivered = []
    loss = forward(table).sin().sum()
    with lookups.Lookups(Model([table], [], staging=False)).diverted(loss, lambda _, rows: delivered.append(rows)):
        loss.backward()

    got = torch.zeros_like(want) if table.weight.grad is None else table.weight.grad
    for rows in delivered:
        rows.add_to(got, 1)
    assert torch.equal(got, want)
    assert len(delivered) == (is_diverted and hasattr(torch._C._autograd.SavedTensor, "unpack_hook"))


@pytest.mark.parametrize("options", ["", "-transport tcp"])
def test_tied_and_plain_tables_train_as_in_one_process(script, options):
    train = script("""
        import torch
        import torch.nn.functional as F
        import ringrun

        torch.manual_seed(0)
        tied, plain = model = torch.nn.ModuleList(torch.nn.Embedding(17_000, 64) for _ in range(2))
        loader = torch.utils.data.DataLoader(torch.randint(20, (32, 3)), 8)

        replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), lr=0.1))
        for x in replica.batches(loader, epochs=1, micro_batch_size=2):
            if replica.backward(F.cross_entropy(F.linear(tied(x[:, 0]) * plain(x[:, 1]), tied.weight), x[:, 2])):
                replica.step()
        replica.save(lambda: torch.save(model.state_dict(), "result.pt"))
    """)
    want = train.one_process()
    assert_same(train.run(options=options), want, 1e-12)
