"""Views, kept gradients and hooks mean under a Replica what they mean in one process."""

import numpy
import pytest
import torch
from harness import assert_same

from ringrun.core.aliases import find_aliased

SHARED = "-host-model always"

# Each script adds up in `seen` what it reads through its references.
SAVE = 'replica.save(lambda: torch.save({**model.state_dict(), "seen": seen}, "result.pt"))'

VIEWS = """
    seen = torch.zeros(7)
    live = model[0].state_dict()
    row = model[2].weight.detach()[1]
    array = model[2].bias.detach().numpy()[1:]
    flat = {p: p.data.view(-1) for p in model[0].parameters()}
    corner = model.table[1:]
    squares = optimizer.state[model[0].weight]["sum"][2]
"""
READS_VIEWS = {
    "optimizer": """
        model.register_buffer("table", torch.ones(2, 2))
        optimizer = torch.optim.Adagrad(model.parameters(), lr=0.1)
    """,
    "last": """
        row.mul_(0.99)
        corner.add_(0.25)
        views = live["weight"], row, array, flat[model[0].weight], corner, model.table, squares
        seen += torch.tensor([float(each.sum()) for each in views])
    """,
}

SCRIPTS = {
    "views from before the run": {**READS_VIEWS, "before": VIEWS},
    "views from within the run": {
        **READS_VIEWS,
        "setup": "\n    batches = replica.batches(loader, epochs=4)" + VIEWS,
        "batches": "for x, y in batches:",
    },
    "weights in one memory": {
        "model": """
            model = nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 6), nn.Tanh(), nn.Linear(6, 3))
            model[2].weight.data = model[0].weight.data.t()
            seen = nn.utils.parameters_to_vector(model[4].parameters()).detach()
            nn.utils.vector_to_parameters(seen, model[4].parameters())
        """,
    },
    "view of momentum": {
        "before": """
            seen = torch.zeros(2)
            for p in model.parameters():
                optimizer.state[p]["momentum_buffer"] = torch.zeros_like(p)
            momentum = optimizer.state[model[0].bias]["momentum_buffer"]
            array = optimizer.state[model[0].weight]["momentum_buffer"].numpy()
        """,
        "last": "seen += torch.tensor([float(momentum.sum()), float(array.sum())])",
    },
    "kept gradients": {
        "setup": "seen, history = torch.zeros(3), []",
        "update": """
            history.append((model[0].weight.grad, model[0].bias.grad[2:], model[2].weight.grad.numpy()))
            replica.step()
            del history[:-3]
            seen += torch.tensor([float(abs(each).sum()) for each in history[0]])
        """,
    },
    "hooks": {
        "before": """
            seen, norms = torch.zeros(1), {}
            model[0].weight.register_hook(lambda gradient: gradient.clamp(-0.02, 0.02))
            model[0].weight.register_hook(lambda gradient: gradient * 2)
        """,
        "setup": """
            model[2].weight.register_hook(lambda gradient: norms.update(last=gradient.norm()))
            def normalise(*_):
                model[2].bias.grad.div_(model[2].bias.grad.norm() + 1)
            node = model[2].bias.view(-1).grad_fn.next_functions[0][0]
            node.register_hook(normalise)
        """,
        "last": "seen += norms.pop('last')",
    },
    "hooks on activations": {
        "setup": "seen = torch.zeros(1)",
        "loss": """
            hidden = model[:2](x)
            hidden.register_hook(lambda gradient: gradient.clamp(-0.01, 0.01))
            loss = F.cross_entropy(model[2](hidden), y)
        """,
    },
    "update in a hook": {
        "optimizer": """
            optimizer = [torch.optim.Adam([p], lr=0.01) for p in model.parameters()]
            seen, nodes = torch.zeros(1), []
            for p, each in zip(model.parameters(), optimizer):
                def update(*_, each=each):
                    each.step()
                    each.zero_grad()
                if hasattr(p, "register_post_accumulate_grad_hook"):
                    p.register_post_accumulate_grad_hook(update)
                else:
                    nodes.append(p.view(-1).grad_fn.next_functions[0][0])
                    nodes[-1].register_hook(update)
        """,
        "update": "pass",
    },
}
SHORT_SET = {"views from before the run", "kept gradients", "hooks"}


@pytest.mark.parametrize("fault, options", [("kill 9", SHARED), pytest.param("stop 10", "", marks=pytest.mark.long)])
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.versions if name in SHORT_SET else ()) for name in SCRIPTS]
)
def test_as_in_one_process(usual, name, fault, options):
    train = usual(**SCRIPTS[name], save=SAVE)
    want = train.one_process()
    assert_same(train.survive(fault, options=options), want)


@pytest.mark.parametrize(
    "changes, reason",
    [
        (SCRIPTS["kept gradients"], ""),
        (SCRIPTS["view of momentum"], "a view of the optimizer's state of 0.weight"),
        ({"before": "seen = model[0].bias.data if os.environ.get('RANK', '0') == '0' else model[0].bias"}, "of 0.bias"),
    ],
)
def test_sharing_ends_only_with_a_reason(usual, changes, reason):
    train = usual(**changes, save=SAVE)
    want = train.one_process()

    outcome = train.run(options=SHARED)
    assert_same(outcome, want)
    assert reason in outcome.output and ("a model of its own" in outcome.output) == bool(reason), outcome.output


@pytest.mark.versions
def test_ordinary_script_needs_no_copies(usual):
    train = usual(after="assert replica._session._gradients._lends and not replica._session.model.aliased")
    outcome = train.run()
    assert outcome.status == 0, outcome.output


@pytest.mark.versions
def test_find_aliased():
    arrays = {"held": numpy.zeros(4)}
    halves = [half.data for half in torch.zeros(8).split(4)]
    free = [torch.zeros(4), torch.from_numpy(numpy.zeros(4)), *halves]
    held = [torch.zeros(4), torch.zeros(4), torch.from_numpy(arrays["held"][1:]), torch.zeros(4).share_memory_()]
    views = [held[0][1:], held[1].numpy()]
    assert find_aliased(free + held) == set(map(id, held))

    views.clear()
    arrays.clear()
    assert find_aliased(free + held) == {id(held[3])}
