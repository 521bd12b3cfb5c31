"""Whatever works with gloo gives the same result under ringrun. The exceptions are listed here, and in the manual."""

import json
import re

import preloaded
import pytest
import torch
from launching import UNCHANGED, Launch, free_port, ringrun, write_script

IS_OLDEST = torch.__version__.startswith("1.")

# Patterns for the names of the outcomes that differ.
DIFFERENCES = [
    # Gloo's Work of a reduce_scatter has no type, and never counts as completed.
    r"Work of _?reduce_scatter\w*\.(_get_op_type|is_completed|wait) ",
    # Torch does not pass these on to a Store in Python.
    r"Store\.(list_keys|queue_len|queue_pop|queue_push) .*NotImplementedError",
    # The ranks of a run are fixed.
    r"\w+\.(get_reconfigure_handle|merge|merge_remote_group) .*cannot get other ranks",
    r"\w+\.supports_reconfigure ",
]
if IS_OLDEST:
    # Its C++ does not pass these on to a group in Python.
    DIFFERENCES = [r"ProcessGroup\.(\w+_coalesced|alltoall_base|gather|reduce|scatter), form . from C\+\+ .*not support"]


def under_gloo(folder, script):
    """Starts two ranks without torchrun, which would import torch three times."""
    variables = dict(WORLD_SIZE="2", MASTER_ADDR="127.0.0.1", MASTER_PORT=str(free_port()), UNDER_GLOO="yes")
    ranks = [Launch(folder, preloaded.python(), UNCHANGED / script, RANK=rank, **variables) for rank in "01"]
    for rank in ranks:
        rank.ends()
    return outcomes(folder)


def under_ringrun(folder, script, options=""):
    ringrun(folder, f"-n 2 {options}", UNCHANGED / script).ends()
    return outcomes(folder)


def outcomes(folder):
    found = {}
    for rank in range(2):
        for name, outcome in json.loads((folder / f"outcomes-{rank}.json").read_text()).items():
            found[f"{name} on rank {rank}"] = outcome
    return found


def differing(got, want):
    """Returns a line for each result of gloo that ringrun does not give."""
    names = [name for name in want if "result" in want[name] and got.get(name) != want[name]]
    return [f"{name}: got {got.get(name)}, want {want[name]}" for name in names]


def failing(outcomes):
    return {name: outcome for name, outcome in outcomes.items() if "error" in outcome}


@pytest.mark.versions
def test_every_member(tmp_path):
    want = under_gloo(tmp_path / "gloo", "members.py")
    lines = differing(under_ringrun(tmp_path / "ours", "members.py"), want)

    assert not [name for name in failing(want) if re.match(r"ProcessGroup\.(allreduce|broadcast|allgather),", name)]
    unexpected = [line for line in lines if not any(re.match(pattern, line) for pattern in DIFFERENCES)]
    assert not unexpected, "\n".join(unexpected)
    assert not [pattern for pattern in DIFFERENCES if not any(re.match(pattern, line) for line in lines)]


@pytest.mark.parametrize(
    "script, options",
    [
        pytest.param("timing.py", "", marks=pytest.mark.versions),
        ("timing.py", "-transport tcp"),
        *([] if IS_OLDEST else [("libraries.py", "-transport tcp")]),
    ],
)
def test_the_results_of_gloo(tmp_path, script, options):
    want = under_gloo(tmp_path / "gloo", script)
    got = under_ringrun(tmp_path / "ours", script, options)

    assert not failing(got)
    assert not differing(got, want)
    assert not failing(want)


@pytest.mark.long
def test_a_spare_keeps_the_store_and_the_results_in_progress(tmp_path):
    body = """
        store = dist.distributed_c10d._get_default_store()
        mean = torch.tensor(2.0 * rank)
        dist.all_reduce(mean, dist.ReduceOp.AVG, async_op=True)
        total = dist.all_reduce(torch.ones(1), async_op=True).get_future()
        store.add("count", 1)
        if rank == 0 and os.getpid() == first_process:
            os.kill(os.getpid(), 9)
        dist.barrier()
        print("has", mean.item(), total.wait()[0].item(), store.add("count", 0))
    """
    start = 'first_process = os.getpid()\ndist.init_process_group("gloo"); rank = dist.get_rank()'
    run = ringrun(tmp_path, "-n 2 -recover --max-restarts 0", write_script(tmp_path, body, start)).ends()
    assert run.output.count("has 1.0 2.0 2") == 2 and "its spare" in run.output, run.output
