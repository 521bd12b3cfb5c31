"""Short rounds of local steps, with optimizers that have momentum of their own."""

import pytest

REGRESSION = """
    import ringrun
    import torch
    from torch.optim import SGD, AdamW

    torch.manual_seed(0)
    inputs = torch.randn(1280, 8)
    truth = torch.randn(1, 8)
    data = torch.utils.data.TensorDataset(inputs, inputs @ truth.T + 0.05 * torch.randn(1280, 1))

    model = torch.nn.Linear(8, 1)
    parameters = model.parameters()
    optimizer = {}
    replica = ringrun.Replica(model, optimizer)
    for x, y in replica.batches(torch.utils.data.DataLoader(data, 32, shuffle=True), epochs=10):
        if replica.backward(torch.nn.functional.mse_loss(model(x), y)):
            replica.step()
    torch.save(dict(error=(model.weight.detach() - truth).abs().max()), "result.pt")
"""
MOMENTUM = "SGD(parameters, lr=0.02, momentum=0.9)"


@pytest.mark.parametrize(
    "optimizer, options",
    [
        (MOMENTUM, "-local 2"),
        (MOMENTUM, "-local 10"),
        ("AdamW(parameters, lr=0.01)", "-local 2"),
        ("AdamW(parameters, lr=0.05)", "-local 4"),
        ("SGD(parameters, lr=0.05)", "-local 2 -outer nesterov"),
    ],
)
def test_regression_settles(script, optimizer, options):
    outcome = script(REGRESSION.format(optimizer)).run(options=f"-shares even {options}")
    assert outcome.status == 0 and outcome.result["error"] < 0.05, (outcome.result, outcome.output)
    assert "diverge" not in outcome.output, outcome.output
