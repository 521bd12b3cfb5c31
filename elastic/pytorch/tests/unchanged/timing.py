"""Relies on when gloo completes a collective, and on what a script may do meanwhile. It needs two ranks."""

import datetime
import threading
import time

import torch
import torch.distributed as dist
from recording import IS_OLDEST, RANK, own, record, recorded, save

dist.init_process_group("gloo")
WORLD = dist.group.WORLD
STORE = dist.distributed_c10d._get_default_store()


def rank_0_first(start):
    """Calls start on rank 1 only when it has returned on rank 0."""
    if RANK == 1:
        dist.recv(torch.zeros(1), 0)
    started = start()
    if RANK == 0:
        dist.send(torch.zeros(1), 1)
    return started


def after_a_barrier(x, op):
    dist.all_reduce(x, op, async_op=True)
    dist.barrier()
    return x


if not IS_OLDEST:  # whose gloo has no mean, and no booleans
    record("a mean after a barrier", after_a_barrier, own(), dist.ReduceOp.AVG)
    record("a flag after a barrier", after_a_barrier, torch.tensor(RANK == 1), dist.ReduceOp.MAX)
record("bits after a barrier", after_a_barrier, own().int(), dist.ReduceOp.BXOR)


@recorded
def a_result_without_any_wait():
    x = own().int()
    dist.all_reduce(x, dist.ReduceOp.BXOR, async_op=True)
    while (x == own()).any():
        time.sleep(0.001)
    return x


@recorded
def a_method_does_not_block():
    x = own()
    rank_0_first(lambda: WORLD.allreduce([x])).wait()
    return x


@recorded
def a_future_does_not_block():
    def start():
        return dist.all_reduce(own(), async_op=True).get_future().then(lambda done: done.value()[0] / 2)

    return torch.futures.wait_all([rank_0_first(start), start()])


@recorded
def a_callback_waits_for_a_collective():
    def again(done):
        return dist.all_reduce(done.value()[0], async_op=True).get_future().wait()

    return rank_0_first(lambda: dist.all_reduce(own(), async_op=True).get_future().then(again)).wait()


@recorded
def a_wait_after_a_timeout():
    x = own()
    errors = []

    def start():
        work = dist.all_reduce(x, async_op=True)
        try:
            work.wait(datetime.timedelta(seconds=100 if RANK else 0.01))
        except RuntimeError as error:
            errors.append("timed out" in str(error))
        return work

    return rank_0_first(start).wait(), errors, x


@recorded
def threads_wait_for_one_work():
    x = own().int()
    work = dist.all_reduce(x, dist.ReduceOp.BXOR, async_op=True)
    seen = []
    threads = [threading.Thread(target=lambda: seen.append((work.wait(), x.clone()))) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return seen


@recorded
def several_tensors_of_one_rank():
    sums = [own(), 3 * own()]
    WORLD.allreduce(sums).wait()

    copies = [own(), 3 * own()]
    options = dist.BroadcastOptions()
    options.rootTensor = 1
    WORLD.broadcast(copies, options).wait()

    parts = [list(each) for each in torch.zeros(2, 4, 2)]
    WORLD.allgather(parts, [own(), 3 * own()]).wait()
    return sums, copies, parts


@recorded
def the_store_is_shared():
    STORE.add("arrived", 1)
    STORE.set(f"of {RANK}", str(RANK) * 200_000)
    return STORE.get(f"of {1 - RANK}")[199_998:], STORE.add("arrived", 0)


def uneven_inputs(divides_by_all):
    torch.manual_seed(0)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 1))
    with model.join(divide_by_initial_world_size=divides_by_all):
        for _ in range(2 + 2 * RANK):
            model(own()).sum().backward()
    return model.module.weight.grad


record("uneven inputs", uneven_inputs, True)
record("uneven inputs, divided by the ranks that are left", uneven_inputs, False)

save()
dist.barrier()
dist.destroy_process_group()
