"""Makes async_save of torch.distributed.checkpoint write before it returns. This file imports no torch.

Its thread or process would leave the rank without a spare, and would call collectives in an order that a spare cannot
repeat. The private names were tried with torch 2.16.
"""

from __future__ import annotations

from typing import Any

from ...core.imports import when_imported

EXECUTORS = ("_ThreadBasedAsyncCheckpointExecutor", "_ProcessBasedAsyncCheckpointExecutor")


def install() -> None:
    """Is called before the script."""
    when_imported("torch.distributed.checkpoint.state_dict_saver", _replace_executors)


def _replace_executors(saver: Any) -> None:
    from concurrent.futures import Future

    from torch.distributed.checkpoint.api import CheckpointException

    class BlockingExecutor:
        def execute_save(self, staged: Any, **options: Any) -> Future[Any]:
            written: Future[Any] = Future()
            try:
                state = staged.result() if isinstance(staged, Future) else staged
                written.set_result(saver.save(state, **options))
            except (Exception, CheckpointException) as error:  # the script expects it from the future
                written.set_exception(error)
            return written

    for name in EXECUTORS:
        if hasattr(saver, name):
            setattr(saver, name, BlockingExecutor)
