"""Uses the parts of a recent torch that build on a process group, many of them from C++. It needs two ranks."""

import threading

import torch
import torch.distributed as dist
import torch.distributed._functional_collectives as functional
import torch.distributed.checkpoint as checkpoint
import torch.distributed.nn.functional as differentiable
from recording import RANK, own, recorded, save
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.distributed.optim import ZeroRedundancyOptimizer
from torch.distributed.pipelining import PipelineStage, ScheduleGPipe
from torch.distributed.tensor.debug import CommDebugMode
from torch.distributed.tensor.parallel import ColwiseParallel, RowwiseParallel, parallelize_module
from torch.nn.parallel import DistributedDataParallel

dist.init_process_group("gloo")
WORLD = dist.group.WORLD
MESH = init_device_mesh("cpu", (2,))


def new_model():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(2, 4), nn.Linear(4, 2))


def train(model, optimizer=None):
    optimizer = optimizer or torch.optim.SGD(model.parameters(), 0.001)
    for _ in range(3):
        optimizer.zero_grad()
        model(own()[None]).square().sum().backward()
        optimizer.step()
    return [each.full_tensor() if hasattr(each, "full_tensor") else each for each in model.parameters()]


@recorded
def a_slow_thread_is_not_a_deadlock():
    x = own()
    sender = threading.Timer(3, dist.send, [own(), 1 - RANK])
    sender.start()
    dist.recv(x, 1 - RANK)
    sender.join()
    return x


@recorded
def descriptions():
    return dist.get_backend(), dist.get_backend_config(), dist.get_backend_impl().name(), dist.get_pg_count()


@recorded
def functional_collectives():
    twice = functional.all_reduce(own(), "avg", WORLD)
    dist.all_reduce(twice)
    return [
        twice + 0,
        functional.broadcast(own(), 1, WORLD) + 0,
        functional.all_to_all_single(own(), None, None, WORLD) + 0,
        functional.all_reduce_coalesced([own(), own(3)], "max", WORLD)[1] + 0,
    ]


@recorded
def an_operator():
    x = own()
    _, work = torch.ops.c10d.broadcast_([x], WORLD.boxed(), 1, 0, True, -1)
    dist.Work.unbox(work).wait()
    return x


@recorded
def a_compiled_collective():
    @torch.compile(backend="aot_eager", fullgraph=True)
    def doubled_total(x):
        dist.all_reduce(x)
        return 2 * x

    return doubled_total(own())


@recorded
def gradients_of_collectives():
    x = own().requires_grad_()
    torch.cat(differentiable.all_gather(differentiable.all_reduce(x) * x)).sum().backward()
    return x.grad


@recorded
def coalescing():
    tensors = [own(), own(3)]
    with dist._coalescing_manager(async_ops=True) as manager:
        for x in tensors:
            dist.all_reduce(x)
    manager.wait()
    return tensors


@recorded
def groups_of_groups():
    inner = dist.split_group(dist.split_group(split_ranks=[[0, 1]]), [[0, 1]])
    alone = dist.split_group(inner, [[1]])
    x = own()
    dist.all_reduce(x, group=inner)
    (dist.recv if RANK else dist.send)(x[RANK:][:1], 1 - RANK, inner)
    return x, dist.get_rank(alone)


@recorded
def the_profiler():
    with torch.profiler.profile(activities=[torch.profiler.ProfilerActivity.CPU]) as profile:
        weights = train(DistributedDataParallel(new_model()))
        dist.barrier()
    return weights, [event.name for event in profile.events() if event.name.startswith("c10d::")]


@recorded
def a_dispatch_mode():
    x = own()
    with CommDebugMode() as mode:
        dist.all_reduce(x)
    return x, mode.get_total_counts()


@recorded
def communication_hooks():
    in_python = DistributedDataParallel(new_model())
    in_python.register_comm_hook(None, default_hooks.allreduce_hook)
    in_cpp = DistributedDataParallel(new_model())
    in_cpp._register_builtin_comm_hook(dist.BuiltinCommHookType.FP16_COMPRESS)
    return train(in_python), train(in_cpp)


@recorded
def a_sharded_optimizer():
    model = DistributedDataParallel(new_model())
    optimizer = ZeroRedundancyOptimizer(model.parameters(), torch.optim.Adam)
    return train(model, optimizer), optimizer.consolidate_state_dict()


@recorded
def a_sharded_model():
    return train(fully_shard(new_model(), mesh=MESH))


@recorded
def tensor_parallelism():
    return train(parallelize_module(new_model(), MESH, {"0": ColwiseParallel(), "1": RowwiseParallel()}))


@recorded
def a_pipeline():
    layer = new_model()[RANK]
    schedule = ScheduleGPipe(PipelineStage(layer, RANK, 2, torch.device("cpu")), 2, nn.MSELoss())
    if RANK == 0:
        schedule.step(own(8).view(4, 2))
    else:
        schedule.step(target=own(8).view(4, 2))
    return layer.weight.grad


@recorded
def a_checkpoint_that_is_saved_during_training():
    model = fully_shard(new_model(), mesh=MESH)
    saving = checkpoint.async_save(model.state_dict(), checkpoint_id="saved", process_group=dist.new_group())
    train(model)
    saving.result()

    state = model.state_dict()
    checkpoint.load(state, checkpoint_id="saved")
    return [each.full_tensor() for each in state.values()]


save()
dist.barrier()
dist.destroy_process_group()
