"""import ringrun leaves the package auto alone until a script needs it."""

import pytest
from launching import ringrun

pytestmark = pytest.mark.fresh

WITHOUT_A_NAME = """
import pickle, sys, torch
del torch.overrides._get_current_function_mode_stack
import ringrun

model = torch.nn.Linear(1, 1)
replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), 0.1))
for x in replica.batches(torch.utils.data.DataLoader(torch.ones(4, 1), 2), epochs=1):
    if replica.backward(model(x).mean()):
        replica.step()
assert {*ringrun.__all__} <= {*dir(ringrun)} and not hasattr(ringrun, "other")
assert "ringrun.auto" not in sys.modules

from ringrun import *
assert pickle.loads(b"cringrun\\nSampler\\n.") is Sampler
try:
    join(model)
except Error as error:
    print(error)
"""

WITH_A_SET = """
import torch, ringrun
projection = torch.randn(3)

def later(ring):
    ring.sampler(4, 2, set="north")

from ringrun.auto.drawn import watch
assert watch.is_drawn(projection)
ringrun.join(torch.nn.Linear(1, 1))
"""


def run(folder, text):
    script = folder / "train.py"
    script.write_text(text)
    return ringrun(folder, "-n 1 -restart never", script).ends().output


@pytest.mark.parametrize("comment", ["", pytest.param("# set=", marks=pytest.mark.long)])
def test_replica_trains_without_a_name_that_join_needs(tmp_path, comment):
    assert "needs for ringrun.join" in run(tmp_path, WITHOUT_A_NAME + comment)


def test_draws_are_watched_from_the_import_on(tmp_path):
    run(tmp_path, WITH_A_SET)
