"""The note for a training metric that covers only one peer's samples."""

import ast
import re
import textwrap

import pytest

from ringrun.auto import source, totals

FUNCTION = """
def train():
    for i, (x, y) in enumerate(loader):
        out = model(x.to(device))
        loss = criterion(out, y)
        loss.backward()
{body}
{after}
"""

# The end of the loop's body, and the code after the loop. A comment marks each line that must get a note.
CASES = [
    ("total += loss.item() * len(x)  # wrong", "return total / len(loader.dataset)"),
    ("total += loss.item() * x.size(0)  # wrong", "total /= 60000"),
    ("total = total + float(loss) * y.shape[0]  # wrong", "total = total / count"),
    ("n = x.size(dim=0)\nself.total += n * loss.item()  # wrong", "print(f'{self.total / count}')"),
    ("n, t = x.shape\nlog['loss'] += n * loss.item()  # wrong", "print(log['loss'] / count)"),
    ("_, best = out.max(1)\nright += torch.sum(best == y.data)  # wrong", "print(right.double() / sizes[phase])"),
    ("right += out.argmax(1).eq(y).sum().item()  # wrong", "print(100 * right / len(data))"),
    ("right += out.gather(1, y).sum().item()  # wrong", "return right"),
    ("total += loss.item()\nseen += len(x)  # wrong", "return total / seen"),
    ("parts.append(loss.item() * len(x))  # wrong", "return sum(parts) / len(data)"),
    ("seen += len(x)  # wrong\nif seen > budget: break", "pass"),
    ("parts.append(loss.item() * len(x))\nsizes.append(len(x))", "return sum(parts) / sum(sizes)"),
    ("total += loss.item()", "return total / len(loader)"),
    ("total += loss.sum().item()", "return total / len(data)"),
    ("total += loss.item() * len(x)\nseen += len(x)", "return total / max(seen, 1)"),
    ("n = len(x)\ntotal += loss.item() * n\nseen += n", "return total, seen"),
    ("n = (y != PAD).sum().item()\ntotal += loss.item() * n\ntokens += n", "total /= tokens\nreturn total"),
    ("n = (y != PAD).sum().item()\ntotal += loss.item() * n\ntokens += n", "return total, tokens"),
    ("total += loss.item() * x.size(1)", "return total / length"),
    ("total += loss.item() * len(ring.gather(y))", "return total / len(data)"),
    ("right += ring.gather(out.argmax(1) == y).sum().item()", "return right / len(data)"),
    ("y = ring.gather(y)\nones += y.sum()", "return ones / len(data)"),
    ("right += (out.argmax(1) == y).sum().item() / len(y)", "return right / len(loader)"),
    ("energy += out.square().sum(1).mean().item()", "return energy / len(loader)"),
    ("norms += sum(p.norm() for p in model.parameters())", "return norms / len(loader)"),
    ("extra = 0\nextra += out.sum()\nprint(extra / len(x))", "pass"),
    ("right += y.sum()\nseen += len(y)", "print(right / seen)\nright = evaluate()\nprint(right / len(test))"),
]


@pytest.mark.versions
@pytest.mark.parametrize(("body", "after"), CASES)
def test_wrong_totals(body, after):
    text = FUNCTION.format(body=textwrap.indent(body, " " * 8), after=textwrap.indent(after, " " * 4))
    scope = source.Scope(ast.parse(text).body[0])
    loop = scope.loops[0]

    marked = [number for number, line in enumerate(text.splitlines(), 1) if line.endswith("# wrong")]
    assert totals.wrong_totals(scope, loop, source.targets(loop)) == marked


@pytest.mark.parametrize(
    "body",
    [
        "print(loss.item() / len(x))  # wrong",
        "value = loss.item()\nn = x.size(0)\nmeter.update(value / n)  # wrong",
        "print(f'{loss.item() * len(x)}')  # wrong",
        "accuracy = (out.argmax(1) == y).sum() / args.batch_size  # wrong",
        "cost, guess = learn(x, y)\nprint(cost / len(x))  # wrong",
        "cost, guess = learn(x, y)\nprint((guess == y).sum() / len(x))",
        "print(loss.item() / len(ring.gather(y)))",
        "print(loss.item() / args.batch_size, i / len(loader))",
        "meter.update(loss.item(), len(x))",
        "total += loss.item() * len(x)\nseen += len(x)\nprint(total / seen)",
        "loss = criterion(model(x), y)\nloss = loss / len(x)",
        "second = model(x).sum() / batch_size\nsecond.backward()",
    ],
)
def test_wrong_figures(body):
    text = FUNCTION.format(body=textwrap.indent(body, " " * 8), after="")
    loop = source.Scope(ast.parse(text).body[0]).loops[0]

    marked = [number for number, line in enumerate(text.splitlines(), 1) if line.endswith("# wrong")]
    assert totals.wrong_figures(loop, source.batch_targets(loop), ["learn"]) == marked


@pytest.mark.parametrize(
    ("peers", "options"),
    [(2, ""), (2, "-local 2"), (1, "")],
)
def test_the_note_names_the_line_once_if_batches_are_divided(usual, peers, options):
    train = usual(setup="total = 0", last="total += loss.item() * len(x)", save="print(total / len(data))")
    line = [each.strip() for each in train.path.read_text().splitlines()].index("total += loss.item() * len(x)") + 1

    outcome = train.run(peers=peers, options=options)
    assert outcome.status == 0, outcome.output
    assert re.findall(r"train.py:(\d+): this total covers", outcome.output) == [str(line)] * (peers - 1), outcome.output
