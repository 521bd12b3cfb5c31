"""The names of modules in the pickles that users have stored."""

import pytest
from launching import ringrun as launch

PICKLES = """
import multiprocessing, pickle

def load():
    def named(module, name):
        return pickle.loads(f"c_ringrun.horovod.{module}\\n{name}\\n.".encode())

    # Nothing has imported horovod yet.
    sampler = named("elastic", "ElasticSampler")
    compressor = named("compression", "FP16Compressor")
    interrupt = named("exceptions", "HostsUpdatedInterrupt")

    import horovod.torch as hvd
    from horovod.common.exceptions import HostsUpdatedInterrupt

    assert (sampler, compressor, interrupt) == (hvd.elastic.ElasticSampler, hvd.Compression.fp16, HostsUpdatedInterrupt)
    assert pickle.loads(pickle.dumps(sampler)) is sampler
    return hvd

if __name__ == "__main__":
    load().init()
    for method in METHODS:
        child = multiprocessing.get_context(method).Process(target=load)
        child.start()
        child.join()
        assert child.exitcode == 0
"""


@pytest.mark.parametrize("methods", [[], pytest.param(["spawn", "forkserver"], marks=[pytest.mark.long, pytest.mark.cold])])
def test_pickles_of_horovod(tmp_path, methods):
    script = tmp_path / "load.py"
    script.write_text(PICKLES.replace("METHODS", repr(methods)))
    launch(tmp_path, "-n 1", script).ends()
