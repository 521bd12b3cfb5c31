"""What Horovod was built with. ringrun answers like a build with gloo alone, for CPUs."""


def _yes(*args: object, **kwargs: object) -> bool:
    return True


def _no(*args: object, **kwargs: object) -> bool:
    return False


gloo_built = gloo_enabled = _yes
mpi_built = mpi_enabled = mpi_threads_supported = _no
nccl_built = ddl_built = ccl_built = cuda_built = rocm_built = gpu_available = _no
